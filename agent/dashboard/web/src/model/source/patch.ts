// Formats changed files as a unified diff that `git apply` accepts.

import {
  formatPatch as formatStructuredPatch,
  OMIT_HEADERS,
  type StructuredPatch,
  structuredPatch,
} from "diff";
import type { ComposeProject } from "@/generated";
import { changedFiles, fileText, isText } from "./files";

const CONTEXT_LINES = 3;
/** How many lines may differ before a whole file is shown as replaced. Bounds the search time. */
const MAX_EDIT_LENGTH = 2000;

/** Returns a patch that removes every line of `before` and adds every line of `after`. */
function replacement(before: string, after: string): StructuredPatch {
  const patch = structuredPatch("", "", before, "");
  const [removed] = patch.hunks;
  const [added] = structuredPatch("", "", "", after).hunks;
  const hunk = {
    oldStart: 1,
    oldLines: removed?.oldLines ?? 0,
    newStart: 1,
    newLines: added?.newLines ?? 0,
    lines: [...(removed?.lines ?? []), ...(added?.lines ?? [])],
  };
  return { ...patch, hunks: [hunk] };
}

/** Returns the hunks of a unified diff, or an empty string if the texts are equal. */
function formatHunks(before: string, after: string): string {
  if (before === after) return "";
  const options = { context: CONTEXT_LINES, maxEditLength: MAX_EDIT_LENGTH };
  const patch = structuredPatch("", "", before, after, "", "", options);
  return formatStructuredPatch(patch ?? replacement(before, after), OMIT_HEADERS);
}

/** Returns the patch between two projects. `rename` converts the paths of their files. */
export function formatPatch(
  from: ComposeProject,
  to: ComposeProject,
  rename = (path: string) => path,
): string {
  const patches = changedFiles(from, to).map(({ path, before, after }) => {
    const name = rename(path);
    const [a, b] = [before ? `a/${name}` : "/dev/null", after ? `b/${name}` : "/dev/null"];
    const mode = (before ?? after)?.executable ? "100755" : "100644";
    const header = `diff --git a/${name} b/${name}\n${before && after ? "" : `${after ? "new" : "deleted"} file mode ${mode}\n`}`;
    if (!isText(before) || !isText(after)) return `${header}Binary files ${a} and ${b} differ\n`;
    const hunks = formatHunks(fileText(before), fileText(after));
    return header + (hunks && `--- ${a}\n+++ ${b}\n${hunks}`);
  });
  return patches.join("");
}
