// Finds the compose files that define a service or volume.

import type { ComposeProject } from "@/generated";
import { composeFilesOf, joinPath, readFile, storedPath, withFile } from "./files";
import { OVERRIDE_FILE, withOverrideFile } from "./storedFiles";
import { editYaml } from "./yamlEdit";
import { asList, getIn, isSame, type Path, readYaml, type Value } from "./yamlValue";

/** What one compose file says at one path. */
export interface Definition {
  file: string;
  /** The directory that the file's relative paths start from. */
  directory: string;
  path: Path;
  value: Value;
}

/** Returns the root of each compose file in merge order, with included files first. */
function roots(
  project: ComposeProject,
  files: string[],
  directory: string,
  seen = new Set<string>(),
): Definition[] {
  return files.flatMap((file) => {
    if (seen.has(file)) return [];
    seen.add(file);
    const value = readYaml(readFile(project, file));
    const included = asList(getIn(value, ["include"])).flatMap((entry) => {
      const paths = asList(getIn(entry, ["path"]) ?? entry).map((path) =>
        storedPath(project, directory, String(path)),
      );
      const own = getIn(entry, ["project_directory"]);
      return roots(
        project,
        paths,
        own ? joinPath(directory, String(own)) : joinPath(paths[0] ?? "", ".."),
        seen,
      );
    });
    return [...included, { file, directory, path: [], value }];
  });
}

export function child(parent: Definition, ...path: Path): Definition {
  return { ...parent, path: [...parent.path, ...path], value: getIn(parent.value, path) };
}

/** Returns the definitions of `path` in merge order. */
export function definitionsOf(project: ComposeProject, ...path: Path): Definition[] {
  return roots(project, composeFilesOf(project), "")
    .map((root) => child(root, ...path))
    .filter(({ value }) => value !== undefined);
}

/** Returns the last definition of `key` in the object at `path`, or the place to add the key. */
export function placeOf(project: ComposeProject, path: Path, key: string): Definition {
  const places = definitionsOf(project, ...path).map((object) => child(object, key));
  const place = places.findLast(({ value }) => value !== undefined) ?? places.at(-1);
  if (!place) throw new Error(`The stack's compose files do not define ${path.join(".")}.`);
  return place;
}

/** Returns the place of a service's `key` in a Git source's override file, and a project with that file. */
export function overridePlace(original: ComposeProject, service: string, key: string) {
  const stored = readFile(original, OVERRIDE_FILE);
  const text = readYaml(stored) ? stored : `${stored.trimEnd()}\nservices:\n`.trimStart();
  const root = { file: OVERRIDE_FILE, directory: "", path: [], value: readYaml(text) };
  return {
    project: withOverrideFile(original, text),
    place: child(root, "services", service, key),
  };
}

/** Changes the value at a definition. See `editYaml` for `shared`. */
export function write(
  project: ComposeProject,
  { file, path }: Definition,
  value: Value,
  shared = false,
) {
  return withFile(project, file, editYaml(readFile(project, file), path, value, shared));
}

/** Writes a collection, or removes its key if it is empty. */
export function writeRest(project: ComposeProject, place: Definition, rest: Value): ComposeProject {
  // An earlier file's entries would return if this removed an `!override`.
  const isOnlyDefinition = definitionsOf(project, ...place.path).length === 1;
  return write(project, place, isOnlyDefinition && isSame(rest, null) ? undefined : rest);
}

export function notFound(what: string): Error {
  return new Error(
    `The service's own definition does not name ${what}. It may come from extends, a variable or a change by hand. Use the editor.`,
  );
}
