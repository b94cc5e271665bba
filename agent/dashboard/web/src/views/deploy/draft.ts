// Undeployed edits. They survive navigation, but stay in memory because they may contain secrets.

import { create } from "@bufbuild/protobuf";
import { signal } from "@preact/signals";
import { api } from "@/api/client";
import {
  type ComposeProject,
  ComposeProjectSchema,
  type ProjectFile,
  ProjectFileSchema,
} from "@/generated";
import { user } from "@/state/user";

export const DEFAULT_FILE = "compose.yaml";

/** The mounted paths whose copy in the cluster is kept or overwritten. */
export type FileChoices = Record<"keep" | "overwrite", string[]>;

export interface Draft {
  stack: string;
  /** The revision that the edits started from, or 0 for a new stack. */
  baseRevision: bigint;
  project: ComposeProject;
  options: { prune: boolean; resolveImages: boolean; files?: FileChoices };
}

const drafts = signal<Record<string, Draft | undefined>>({});

addEventListener("beforeunload", (event) => {
  if (Object.values(drafts.value).some(Boolean)) event.preventDefault();
});

export function fileText(file?: ProjectFile): string {
  return new TextDecoder().decode(file?.content);
}

/** Returns whether the editor can show `file` and save it without damage. */
export function isText(file?: ProjectFile): boolean {
  try {
    return !new TextDecoder("utf-8", { fatal: true }).decode(file?.content).includes("\0");
  } catch {
    return false;
  }
}

/** Returns a copy of `project` with the file `from` renamed, or deleted if there is no new path. */
export function withoutFile(project: ComposeProject, from: string, to?: string): ComposeProject {
  const rename = (path: string) => (path !== from ? [path] : to ? [to] : []);
  return {
    ...project,
    files: project.files.flatMap((file) => rename(file.path).map((path) => ({ ...file, path }))),
    composeFiles: project.composeFiles.flatMap(rename),
    envFiles: project.envFiles.flatMap(rename),
  };
}

/** Returns a copy of `project` in which the file at `path` exists and contains `text`. */
export function withFile(project: ComposeProject, path: string, text: string): ComposeProject {
  const files = new Map(project.files.map((file) => [file.path, file]));
  files.set(
    path,
    create(ProjectFileSchema, {
      executable: files.get(path)?.executable,
      path,
      content: new TextEncoder().encode(text),
    }),
  );
  return { ...project, files: [...files.values()] };
}

export async function loadDraft(stack: string, options: { signal: AbortSignal }): Promise<Draft> {
  const stored = stack ? await api.stacks.getStackRevision({ stack }, options) : undefined;
  return {
    stack,
    baseRevision: stored?.revision?.number ?? 0n,
    project: stored?.project ?? withFile(create(ComposeProjectSchema), DEFAULT_FILE, ""),
    options: { prune: false, resolveImages: false },
  };
}

/** Returns the user's edited version of `original`, and the functions that change it. */
export function useDraft(original: Draft) {
  const key = `${user.value?.name}/${original.stack}`;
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
