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

/** Selects the compose files among uploaded `paths`, in merge order. */
function findComposeFiles(project: ComposeProject, paths: string[]): string[] {
  const main = DEFAULT_NAMES.find((name) => paths.includes(name));
  if (main) {
    const override = paths.find((path) => /^(docker-)?compose\.override\.ya?ml$/.test(path));
    return override ? [main, override] : [main];
  }
  const found = paths.filter(
    (path) => /^[^/]*\.ya?ml$/.test(path) && /^(services|include):/m.test(readFile(project, path)),
  );
  if (found.length > 1)
    throw new Error(`Upload the main compose file first: ${found.join(" or ")}`);
  return found;
}

/** Adds or replaces files. If the project's compose file is still empty, the upload supplies it. */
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
  const [main = ""] = composeFilesOf(project);
  if (readFile(project, main).trim()) return result;
  const composeFiles = findComposeFiles(
    result,
    uploads.map(({ path }) => path),
  );
  if (composeFiles.length === 0) return result;
  return { ...(composeFiles.includes(main) ? result : withoutFile(result, main)), composeFiles };
}
