// The files in a Git stack's project that come from its source, not from the repository.

import type { ComposeProject, GitSource } from "@/generated";
import { composeFilesOf, fileText, withFile, withoutFile } from "./files";

/** The compose file that the source stores, and merges over those of the repository. */
export const OVERRIDE_FILE = "shoal.override.yaml";
/** The routes of the source's domains. */
export const DOMAINS_FILE = "shoal.domains.yaml";
/** The files that each sync generates. The other one describes a lone Dockerfile. */
export const GENERATED_FILES = [DOMAINS_FILE, "shoal.generated.yaml"];

/** Returns whether the stored variables complete the env file at `path`. */
export function isProjectEnvFile({ envFiles }: ComposeProject, path: string): boolean {
  return path === ".env" || envFiles.includes(path);
}

/** Makes `text` the last compose file of `project`, or removes the override file if it is empty. */
export function withOverrideFile(project: ComposeProject, text: string): ComposeProject {
  const rest = withoutFile(project, OVERRIDE_FILE);
  if (!text) return rest;
  const composeFiles = [...composeFilesOf(rest), OVERRIDE_FILE];
  return { ...withFile(rest, OVERRIDE_FILE, text), composeFiles };
}

/**
 * Returns the project of a revision as the base for edits of its source. It has the override file that
 * is stored now, and nothing that the sync has added to `.env`, which would end up in a patch.
 * `mounted` has the paths that tasks get as files.
 */
export function editableProject(
  deployed: ComposeProject,
  git: GitSource,
  overrideFile: string,
  mounted: string[] = [],
) {
  const names = new Set([...git.variables, ...Object.keys(deployed.variables)]);
  let project = withOverrideFile(deployed, overrideFile);
  for (const file of deployed.files) {
    const { path } = file;
    const isEnvFile = isProjectEnvFile(deployed, path) || path.endsWith("/.env");
    if (!isEnvFile && !git.spec?.envFiles.includes(path)) continue;

    // A sync appends the names for `env_file`, and writes the values only into a mounted file.
    const lines = fileText(file).split(/(?<=\n)/);
    const end = lines.findLastIndex((line) => !names.has(line.trimEnd())) + 1;
    const hasValues = mounted.includes(path) && git.variables.length > 0;
    if (end < lines.length) project = withFile(project, path, lines.slice(0, end).join(""));
    else if (hasValues && !git.secretFiles.includes(path)) project = withoutFile(project, path);
  }
  return project;
}
