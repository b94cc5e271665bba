// Adds files from the user's computer to a project.

import type { ComposeProject } from "@/generated";
import { formatBytes } from "../format";
import { composeFilesOf, readFile, withFile, withoutFile } from "./files";

/** The API accepts requests of up to 4 MiB, including paths and variables. */
const MAX_BYTES = 3.5 * 2 ** 20;
const MAX_FILES = 1000;
const SKIPPED = /(^|\/)(\.git|node_modules|\.DS_Store)(\/|$)/;
/** The default compose files, in order of preference. */
const DEFAULT_NAMES = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];

const OVERRIDE_NAME = /^(docker-)?compose\.override\.ya?ml$/;

/** Returns the compose file among uploaded `paths` that have no default name. */
function findByContent(project: ComposeProject, paths: string[]): string | undefined {
  const found = paths.filter(
    (path) => /^[^/]*\.ya?ml$/.test(path) && /^(services|include):/m.test(readFile(project, path)),
  );
  if (found.length > 1)
    throw new Error(`Upload the main compose file first: ${found.join(" or ")}`);
  return found[0];
}

/** Adds or replaces files. An uploaded compose file replaces the project's main file. */
export async function withUploads(project: ComposeProject, files: File[]): Promise<ComposeProject> {
  const uploads = files
    .map((file) => ({ file, path: file.webkitRelativePath?.replace(/^[^/]*\//, "") || file.name }))
    .filter(({ path }) => !SKIPPED.test(path));
  const sizes = new Map(project.files.map(({ path, content }) => [path, content.length]));
  for (const { path, file } of uploads) sizes.set(path, file.size);
  const bytes = [...sizes.values()].reduce((sum, size) => sum + size, 0);
  if (bytes > MAX_BYTES || sizes.size > MAX_FILES)
    throw new Error(
      `A project can have ${MAX_FILES} files and ${formatBytes(MAX_BYTES)}, but this one would have ${sizes.size} and ${formatBytes(bytes)}. Upload only what the compose file uses, or deploy from Git.`,
    );

  let result = project;
  for (const { path, file } of uploads)
    result = withFile(result, path, new Uint8Array(await file.arrayBuffer()));
  const paths = uploads.map(({ path }) => path);
  const [old = "", ...others] = composeFilesOf(project);
  const isBlank = !readFile(project, old).trim();
  // The user may have chosen to deploy these files without their override file.
  if (!isBlank && paths.includes(old)) return result;
  const main =
    DEFAULT_NAMES.find((name) => paths.includes(name) && !others.includes(name)) ??
    (isBlank ? findByContent(result, paths) : undefined) ??
    old;
  const overrides = paths.filter((path) => OVERRIDE_NAME.test(path));
  const composeFiles = [...new Set([main, ...others, ...overrides])];
  return { ...(main === old ? result : withoutFile(result, old)), composeFiles };
}
