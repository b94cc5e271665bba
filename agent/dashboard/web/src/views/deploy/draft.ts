// Undeployed edits. They survive navigation, but stay in memory because they may contain secrets.

import { create, equals } from "@bufbuild/protobuf";
import type { CallOptions } from "@connectrpc/connect";
import { signal } from "@preact/signals";
import { useMemo, useRef } from "preact/hooks";
import { api } from "@/api/client";
import {
  type ComposeProject,
  ComposeProjectSchema,
  type GitSource,
  type SecretChoice,
} from "@/generated";
import type { FormBase } from "@/model/formScope";
import { withFile } from "@/model/source/files";
import { rebase } from "@/model/source/rebase";
import { editableProject } from "@/model/source/storedFiles";
import { cluster } from "@/state/cluster";
import { canDeploy, canManage, onAccessLost } from "@/state/user";

export const DEFAULT_FILE = "compose.yaml";

/** The mounted paths whose copy in the cluster is kept or overwritten. */
export type FileChoices = Record<"keep" | "overwrite", string[]>;

export interface Draft {
  stack: string;
  /** Tells the stack from a removed one that had its name. Unset for a new stack. */
  stackId?: string;
  /** The revision that the edits started from, or 0 for a new stack. */
  baseRevision: bigint;
  baseProject: ComposeProject;
  project: ComposeProject;
  options: {
    prune: boolean;
    resolveImages: boolean;
    files?: FileChoices;
    secrets?: SecretChoice;
    keepStopped?: boolean;
  };
  /** Set if a form has made the draft, so that the user expects no other change. */
  form?: FormBase;
  /** Set if the project was generated from a template, with passwords for this stack name. */
  template?: { title: string; notes: string[] };
}

/** The edits of a draft that collide with a later change of its stack. */
export interface Conflict {
  /** The files and variables. */
  names: string[];
  resolve: (winner: "mine" | "theirs") => void;
}

const NEW_STACK = "";

/** The drafts by the ID of their stack. */
const drafts = signal<Record<string, Draft | undefined>>({});

// A draft has the stack's secrets, so it must not outlast the permission to edit that stack.
onAccessLost(() => {
  const allowed = Object.entries(drafts.peek()).filter(
    ([, draft]) => draft && (draft.stackId ? canManage(draft.stack) : canDeploy()),
  );
  drafts.value = Object.fromEntries(allowed);
});

addEventListener("beforeunload", (event) => {
  const isReachable = (draft?: Draft) =>
    draft && (!draft.stackId || draft.stackId === cluster.stacks.named(draft.stack)?.id);
  if (Object.values(drafts.value).some(isReachable)) event.preventDefault();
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
    stackId: stack ? (cluster.stacks.named(stack)?.id ?? stack) : undefined,
    baseRevision: stored?.revision?.number ?? 0n,
    baseProject: project,
    project,
    options: { prune: false, resolveImages: false },
  };
}

/** Returns the user's undeployed draft of a new stack. */
export function newStackDraft(): Draft | undefined {
  return drafts.value[NEW_STACK];
}

/** Replaces the user's draft of a new stack. */
export async function startNewStack(content: Pick<Draft, "stack" | "project" | "template">) {
  const blank = await loadDraft("");
  drafts.value = { ...drafts.value, [NEW_STACK]: { ...blank, ...content } };
}

function hasSameBase(left: Draft, right: Draft): boolean {
  const isSameRevision = left.stackId === right.stackId && left.baseRevision === right.baseRevision;
  return isSameRevision && equals(ComposeProjectSchema, left.baseProject, right.baseProject);
}

/** Moves a draft to the revision of `latest`. See `rebase` for `winner`. */
function moveTo(latest: Draft, draft: Draft, winner?: "mine" | "theirs") {
  const { baseRevision, baseProject } = latest;
  const { project, conflicts } = rebase(draft.baseProject, draft.project, baseProject, winner);
  return { draft: { ...draft, baseRevision, baseProject, project }, conflicts };
}

/** Returns the draft to show. It stays on its own revision while it conflicts with `latest`. */
function bringUpToDate(latest: Draft, stored = latest) {
  if (hasSameBase(stored, latest)) return { draft: stored, conflicts: [] };
  const moved = moveTo(latest, stored);
  return moved.conflicts.length > 0 ? { ...moved, draft: stored } : moved;
}

/** Returns the user's edits on top of the stack's `loaded` source, and the functions that change them. */
export function useDraft(loaded: Draft) {
  // Every action loads the source again, which must not look like an edit.
  const source = useRef(loaded);
  if (!hasSameBase(source.current, loaded)) source.current = loaded;
  const latest = source.current;

  const key = latest.stackId ?? NEW_STACK;
  const stored = drafts.value[key];
  const { draft, conflicts } = useMemo(() => bringUpToDate(latest, stored), [latest, stored]);
  const store = (draft?: Draft) => {
    drafts.value = { ...drafts.value, [key]: draft };
  };
  const resolve: Conflict["resolve"] = (winner) => store(moveTo(latest, draft, winner).draft);
  return {
    draft,
    isEdited: stored !== undefined,
    conflict: conflicts.length > 0 ? { names: conflicts, resolve } : undefined,
    update: (change: Partial<Draft>) =>
      store({ ...bringUpToDate(latest, drafts.value[key]).draft, ...change }),
    discard: () => store(undefined),
  };
}
