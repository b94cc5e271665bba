// Reads and changes the files of a compose project.

import { create, equals } from "@bufbuild/protobuf";
import { type ComposeProject, type ProjectFile, ProjectFileSchema } from "@/generated";

export function fileText(file?: ProjectFile): string {
  return new TextDecoder("utf-8", { ignoreBOM: true }).decode(file?.content);
}

/** Returns whether the editor can show `file` and save it without damage. */
export function isText(file?: ProjectFile): boolean {
  try {
    return !new TextDecoder("utf-8", { fatal: true }).decode(file?.content).includes("\0");
  } catch {
    return false;
  }
}

export function findFile(project: ComposeProject, path?: string): ProjectFile | undefined {
  return project.files.find((file) => file.path === path);
}

/** Returns the text of a file, or an empty string if the project lacks it. */
export function readFile(project: ComposeProject, path: string): string {
  return fileText(findFile(project, path));
}

export function composeFilesOf({ composeFiles, files }: ComposeProject): string[] {
  return composeFiles.length > 0 ? composeFiles : files.slice(0, 1).map(({ path }) => path);
}

/** Resolves `path` against `directory`, and removes `.` and `..` where possible. */
export function joinPath(directory: string, path: string): string {
  const whole = path.startsWith("/") || !directory ? path : `${directory}/${path}`;
  const parts: string[] = [];
  for (const part of whole.split("/")) {
    if (part === ".." && (parts.at(-1) ?? "..") !== "..") parts.pop();
    else if (part && part !== ".") parts.push(part);
  }
  return (whole.startsWith("/") ? "/" : "") + parts.join("/");
}

/** Returns the stored path of a referenced file, which is absolute outside the project directory. */
export function storedPath(project: ComposeProject, directory: string, reference: string): string {
  const path = joinPath(directory, reference);
  const [, suffix] = path.match(/^\.\.(?:\/\.\.)*(\/.*)/) ?? [];
  const [match, other] = project.files.filter(
    (file) => suffix && file.path.startsWith("/") && file.path.endsWith(suffix),
  );
  return match && !other ? match.path : path;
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

/** Returns a copy of `project` in which the file at `path` exists and contains `data`. */
export function withFile(
  project: ComposeProject,
  path: string,
  data: string | Uint8Array,
): ComposeProject {
  const files = new Map(project.files.map((file) => [file.path, file]));
  const content = typeof data === "string" ? new TextEncoder().encode(data) : data;
  const isScript = (bytes?: Uint8Array) => new TextDecoder().decode(bytes?.slice(0, 2)) === "#!";
  const old = files.get(path);
  // Browsers do not report file modes, so a file that becomes a script becomes executable.
  const executable = old?.executable || (isScript(content) && !isScript(old?.content));
  files.set(path, create(ProjectFileSchema, { executable, path, content }));
  return { ...project, files: [...files.values()] };
}

/** Returns the files that were added, changed or deleted. */
export function changedFiles(from: ComposeProject, to: ComposeProject) {
  return [...new Set([...from.files, ...to.files].map(({ path }) => path))]
    .map((path) => ({ path, before: findFile(from, path), after: findFile(to, path) }))
    .filter(({ before, after }) => !(before && after && equals(ProjectFileSchema, before, after)));
}
