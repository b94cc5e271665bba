// Turns a form's answers to what a commit or a new environment lacks into the fields of a request.

import type { GitMissingInputs, GitSource } from "@/generated";
import { plural } from "./format";

/** The files that the user has selected, by the path that the project names. */
export type Uploads = Map<string, Blob | undefined>;

/** Returns whether stored variables can supply the file at `path`. */
export const isEnvFile = (path: string) => /(^|\/)\.env$/.test(path);

/** Counts what is missing, as in "2 grants and 1 file". */
export function summarizeMissing({ grants, variables, files }: GitMissingInputs): string {
  const lists = Object.entries({ grant: grants, variable: variables, file: files });
  const counts = lists.flatMap(([noun, { length }]) => (length > 0 ? [plural(length, noun)] : []));
  return new Intl.ListFormat("en-GB").format(counts);
}

/** Reads the fields `grant:NAME`, `variable:NAME` and `file:PATH`. */
export async function readAnswers(
  missing: GitMissingInputs,
  field: (name: string) => string,
  uploads: Uploads,
) {
  const addGrants = missing.grants.filter((needed) => needed.mustBeNamed).map(({ grant }) => grant);
  for (const grant of addGrants)
    if (field(`grant:${grant}`).trim() !== grant) throw new Error(`Type ${grant} to allow it.`);

  const setVariables = readVariables(
    missing.variables.map(({ name }) => name),
    field,
  );
  const hasVariables = Object.keys(setVariables).length > 0;
  const setSecretFiles: Record<string, Uint8Array> = {};
  for (const path of missing.files) {
    const content = uploads.get(path) ?? new Blob([field(`file:${path}`)]);
    // An empty secret file would hide a `.env` that a later commit adds.
    if (content.size === 0 && isEnvFile(path) && hasVariables) continue;
    setSecretFiles[path] = new Uint8Array(await content.arrayBuffer());
  }

  const acceptGrants = missing.grants.length > addGrants.length;
  return { acceptGrants, addGrants, setVariables, setSecretFiles };
}

/** Reads the variables and secret files for a copy of `original`. Empty values stay unset. */
export async function readCopiedValues(
  original: GitSource,
  field: (name: string) => string,
  uploads: Uploads,
) {
  const setSecretFiles: Record<string, Uint8Array> = {};
  for (const path of original.secretFiles) {
    const content = uploads.get(path) ?? new Blob([field(`file:${path}`)]);
    if (content.size > 0) setSecretFiles[path] = new Uint8Array(await content.arrayBuffer());
  }
  return { setVariables: readVariables(original.variables, field), setSecretFiles };
}

function readVariables(names: string[], field: (name: string) => string): Record<string, string> {
  const entries = names.map((name) => [name, field(`variable:${name}`)]);
  return Object.fromEntries(entries.filter(([, value]) => value));
}
