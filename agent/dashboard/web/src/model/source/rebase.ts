// Carries undeployed edits over to a newer revision of their project.

import { applyPatch, structuredPatch } from "diff";
import type { ComposeProject, ProjectFile } from "@/generated";
import { changedFiles, fileText, findFile, isText, withFile } from "./files";

/** How many lines may differ before two edits of a file count as a conflict. Bounds the search. */
const MAX_EDIT_LENGTH = 2000;

/** Returns a file's text with the changes of both sides, unless they touch adjacent lines. */
function mergeText(base?: ProjectFile, mine?: ProjectFile, theirs?: ProjectFile) {
  if (![base, mine, theirs].every((file) => file && isText(file))) return undefined;
  const options = { context: 1, maxEditLength: MAX_EDIT_LENGTH };
  const [ours, others] = [mine, theirs].map((file) =>
    structuredPatch("", "", fileText(base), fileText(file), "", "", options),
  );
  if (!ours || !others) return undefined;

  // A hunk could apply to similar lines elsewhere, so both orders must give the same text.
  const merged = applyPatch(fileText(theirs), ours);
  return merged !== false && merged === applyPatch(fileText(mine), others) ? merged : undefined;
}

/**
 * Applies the edits from `base` to `mine` to the project `theirs`. `conflicts` names the files and
 * variables that both sides have changed differently, and which get the version of `winner`.
 */
export function rebase(
  base: ComposeProject,
  mine: ComposeProject,
  theirs: ComposeProject,
  winner: "mine" | "theirs" = "mine",
) {
  const conflicts: string[] = [];
  function choose<T>(name: string, read: (project: ComposeProject) => T): T {
    const [old, own, other] = [base, mine, theirs].map((side) => JSON.stringify(read(side)));
    if (own === old || own === other) return read(theirs);
    if (other === old) return read(mine);
    conflicts.push(name);
    return read(winner === "mine" ? mine : theirs);
  }

  const pathsOf = (from: ComposeProject, to: ComposeProject) =>
    new Set(changedFiles(from, to).map(({ path }) => path));
  const [changedByOthers, different] = [pathsOf(base, theirs), pathsOf(mine, theirs)];
  let result = theirs;
  for (const { path, before, after } of changedFiles(base, mine)) {
    if (!different.has(path)) continue;
    if (changedByOthers.has(path)) {
      const merged = mergeText(before, after, findFile(theirs, path));
      if (merged !== undefined) {
        result = withFile(result, path, merged);
        continue;
      }
      conflicts.push(path);
      if (winner === "theirs") continue;
    }
    const index = result.files.findIndex((file) => file.path === path);
    const position = index < 0 ? result.files.length : index;
    result = { ...result, files: result.files.toSpliced(position, 1, ...(after ? [after] : [])) };
  }

  const names = new Set([mine, theirs].flatMap(({ variables }) => Object.keys(variables)));
  const variables = [...names].flatMap((name) => {
    const value = choose(`the variable ${name}`, (side) => side.variables[name]);
    return value === undefined ? [] : [[name, value] as const];
  });
  const project: ComposeProject = {
    ...result,
    variables: Object.fromEntries(variables),
    composeFiles: choose("the list of compose files", (side) => side.composeFiles),
    envFiles: choose("the list of env files", (side) => side.envFiles),
  };
  return { project, conflicts };
}
