// Formats changed files as a unified diff that `git apply` accepts.

import type { ComposeProject } from "@/generated";
import { changedFiles, fileText, isText } from "./files";

const CONTEXT_LINES = 3;
/** How many lines may differ before the rest of a file is shown as replaced. */
const MAX_DISTANCE = 500;

/** Returns how many lines to skip in each file to reach the nearest common line. */
function nextMatch(before: string[], after: string[], i: number, j: number): [number, number] {
  for (let distance = 0; distance < MAX_DISTANCE; distance++)
    for (let removed = 0; removed <= distance && i + removed < before.length; removed++)
      if (before[i + removed] === after[j + distance - removed])
        return [removed, distance - removed];
  return [before.length - i, after.length - j];
}

/** Returns the lines of both texts, each prefixed with a space, `-` or `+`. */
function diffLines(...texts: [string, string]): string[] {
  const [before = [], after = []] = texts.map(
    (text): string[] => text.match(/[^\n]*\n|[^\n]+/g) ?? [],
  );
  const lines: string[] = [];
  for (let i = 0, j = 0; i < before.length || j < after.length; i++, j++) {
    let [removed, added] = nextMatch(before, after, i, j);
    while (removed-- > 0) lines.push(`-${before[i++]}`);
    while (added-- > 0) lines.push(`+${after[j++]}`);
    if (i < before.length) lines.push(` ${before[i]}`);
  }
  return lines;
}

function formatHunks(lines: string[]): string {
  const hunks: { start: number; end: number }[] = [];
  for (const [index, line] of lines.entries()) {
    if (line.startsWith(" ")) continue;
    const [start, end, last] = [
      Math.max(index - CONTEXT_LINES, 0),
      index + CONTEXT_LINES + 1,
      hunks.at(-1),
    ];
    if (last && start <= last.end) last.end = end;
    else hunks.push({ start, end });
  }
  const formatted = hunks.map(({ start, end }) => {
    const range = (otherSign: string) => {
      const count = (from: number, to: number) =>
        lines.slice(from, to).filter((line) => line[0] !== otherSign).length;
      const length = count(start, end);
      return `${count(0, start) + Math.sign(length)},${length}`;
    };
    const body = lines
      .slice(start, end)
      .map((line) => (line.endsWith("\n") ? line : `${line}\n\\ No newline at end of file\n`));
    return `@@ -${range("+")} +${range("-")} @@\n${body.join("")}`;
  });
  return formatted.join("");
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
    const hunks = formatHunks(diffLines(fileText(before), fileText(after)));
    return header + (hunks && `--- ${a}\n+++ ${b}\n${hunks}`);
  });
  return patches.join("");
}
