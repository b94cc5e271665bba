// Undeployed edits. They survive navigation, but stay in memory because they may contain secrets.

import { create } from "@bufbuild/protobuf";
import type { CallOptions } from "@connectrpc/connect";
import { signal } from "@preact/signals";
import { api } from "@/api/client";
import {
  type ComposeProject,
  ComposeProjectSchema,
  type GitSource,
  type SecretChoice,
} from "@/generated";
import { withFile } from "@/model/source/files";
import { editableProject } from "@/model/source/storedFiles";
import { cluster } from "@/state/cluster";
import { user } from "@/state/user";

export const DEFAULT_FILE = "compose.yaml";

/** The mounted paths whose copy in the cluster is kept or overwritten. */
export type FileChoices = Record<"keep" | "overwrite", string[]>;

export interface Draft {
  stack: string;
  /** The revision that the edits started from, or 0 for a new stack. */
  baseRevision: bigint;
  baseProject: ComposeProject;
  project: ComposeProject;
  options: { prune: boolean; resolveImages: boolean; files?: FileChoices; secrets?: SecretChoice };
  /** Set if the project was generated from a template, with passwords for this stack name. */
  template?: { title: string; notes: string[] };
}

const drafts = signal<Record<string, Draft | undefined>>({});

/** Returns the key of the user's draft for an existing stack, or for a new stack if it is empty. */
const keyOf = (stack: string) => `${user.value?.name}/${stack}`;

addEventListener("beforeunload", (event) => {
  if (Object.values(drafts.value).some(Boolean)) event.preventDefault();
});

/** Returns the Git source that deploys a stack, unless it is suspended. */
export function activeGitSource(stack: string): GitSource | undefined {
  const source = cluster.gitSources.named(stack);
  return source?.suspension ? undefined : source;
}

export async function loadDraft(stack: string, options?: CallOptions): Promise<Draft> {
  const stored = stack ? await api.stacks.getStackRevision({ stack }, options) : undefined;
  let project = stored?.project ?? withFile(create(ComposeProjectSchema), DEFAULT_FILE, "");

  const git = activeGitSource(stack);
  if (git) {
    const [{ overrideFile }, { source }] = await Promise.all([
      api.gitSources.getGitSource({ stack }, options),
      api.stacks.getDeployState({ stack }, options),
    ]);
    const mounts = source?.mounts.map(({ path }) => path) ?? [];
    const mounted = [...mounts, ...Object.values(source?.payloadFiles ?? {})];
    project = editableProject(project, git, overrideFile, mounted);
  }
  return {
    stack,
    baseRevision: stored?.revision?.number ?? 0n,
    baseProject: project,
    project,
    options: { prune: false, resolveImages: false },
  };
}

/** Returns the user's undeployed draft of a new stack. */
export function newStackDraft(): Draft | undefined {
  return drafts.value[keyOf("")];
}

/** Replaces the user's draft of a new stack. */
export async function startNewStack(content: Pick<Draft, "stack" | "project" | "template">) {
  const blank = await loadDraft("");
  drafts.value = { ...drafts.value, [keyOf("")]: { ...blank, ...content } };
}

/** Returns the user's edited version of `original`, and the functions that change it. */
export function useDraft(original: Draft) {
  const key = keyOf(original.stack);
  const current = () => drafts.value[key] ?? original;
  const store = (draft?: Draft) => {
    drafts.value = { ...drafts.value, [key]: draft };
  };
  return {
    draft: current(),
    update: (change: Partial<Draft>) => store({ ...current(), ...change }),
    discard: () => store(undefined),
  };
}
