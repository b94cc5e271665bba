// Edits env files, and the variables that compose files interpolate.

import type { ComposeProject } from "@/generated";
import { fileText, readFile, withFile } from "./files";
import { escapeDollars, rewriteTemplate } from "./template";

/** Matches the text before the value, the name, and the value without its comment. */
const ASSIGNMENT =
  /^([\uFEFF \t]*(?:export[ \t]+)?([\w.[\]-]+)[ \t]*[=:][ \t]*)("(?:\\[\s\S]|[^"\\])*"|'(?:\\[\s\S]|[^'\\])*'|.*?(?= +#|[ \t]*$))(.*\r?\n?)/gm;
/** The same for a file with `format: raw`, which has no quotes or trailing comments. */
const RAW_ASSIGNMENT = /^([\uFEFF \t]*([^\s#=]+)=)(.*)(\r?\n?)/gm;

export function assigns(text: string, name: string, raw = false): boolean {
  return [...text.matchAll(raw ? RAW_ASSIGNMENT : ASSIGNMENT)].some((match) => match[2] === name);
}

function quote(value: string, old: string, current?: string): string {
  const literal = escapeDollars(value);
  const template =
    current === undefined || old.startsWith("'")
      ? literal
      : rewriteTemplate(old.replace(/^"|"$/g, ""), current, value);
  if (template === literal && !old.startsWith('"')) {
    if (/^[\w./:@,+=-]+$/.test(value) && !old.startsWith("'")) return value;
    if (!/['\\\r\n]/.test(value)) return `'${value}'`;
  }
  return `"${template.replace(/["\\]/g, "\\$&").replaceAll("\n", "\\n")}"`;
}

/** Changes the assignments of `name` in an env file, or removes them if there is no value. */
export function editEnvFile(
  text: string,
  name: string,
  value?: string,
  { raw, current }: { raw?: boolean; current?: string } = {},
): string {
  if (raw && value?.includes("\n")) throw new Error("A raw env file cannot hold a line break.");
  return text.replace(raw ? RAW_ASSIGNMENT : ASSIGNMENT, (whole, before, found, old, after) => {
    if (found !== name) return whole;
    return value === undefined ? "" : before + (raw ? value : quote(value, old, current)) + after;
  });
}

/** Sets an interpolation variable in the place that supplies it, or as a saved variable. */
export function setVariable(
  project: ComposeProject,
  name: string,
  value: string,
  current?: string,
): ComposeProject {
  const { envFiles, variables } = project;
  const readsDefault =
    envFiles.length === 0 && !/^(1|true)$/.test(variables.COMPOSE_DISABLE_ENV_FILE ?? "");
  const file = (readsDefault ? [".env"] : envFiles).findLast((path) =>
    assigns(readFile(project, path), name),
  );
  return file && !Object.hasOwn(variables, name)
    ? withFile(project, file, editEnvFile(readFile(project, file), name, value, { current }))
    : { ...project, variables: { ...variables, [name]: value } };
}

/** Returns whether any file interpolates the variable `name`. */
export function isInterpolated(project: ComposeProject, name: string): boolean {
  return project.files.some((file) =>
    [...fileText(file).matchAll(/\$\$|\$\{?(\w+)/g)].some((match) => match[1] === name),
  );
}
