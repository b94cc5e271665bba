// Edits env files, and the variables that compose files interpolate.

import type { ComposeProject } from "@/generated";
import { readFile, withFile } from "./files";

/** Matches the text before the value, the name, and the value without its comment. */
const ASSIGNMENT =
  /^([\uFEFF \t]*(?:export[ \t]+)?([\w.[\]-]+)[ \t]*[=:][ \t]*)("(?:\\[\s\S]|[^"\\])*"|'(?:\\[\s\S]|[^'\\])*'|.*?(?= +#|[ \t]*$))(.*\r?\n?)/gm;
/** The same for a file with `format: raw`, which has no quotes or trailing comments. */
const RAW_ASSIGNMENT = /^([\uFEFF \t]*([^\s#=]+)=)(.*)(\r?\n?)/gm;
const TEMPLATE_PART = /\$\$|\$(\w+)|\$\{(\w+)(?::?[-?][^${}]*)?\}|[\s\S]/g;

/** Protects text from interpolation. */
export function escapeDollars(text: string): string {
  return text.split("$").join("$$");
}

export function assigns(text: string, name: string, raw = false): boolean {
  return [...text.matchAll(raw ? RAW_ASSIGNMENT : ASSIGNMENT)].some((match) => match[2] === name);
}

function quote(value: string, old: string): string {
  if (/^[\w./:@,+=-]+$/.test(value) && !/^["']/.test(old)) return value;
  if (!/['\\\r\n]/.test(value) && !old.startsWith('"')) return `'${value}'`;
  return `"${escapeDollars(value).replace(/["\\]/g, "\\$&").replaceAll("\n", "\\n")}"`;
}

/** Changes the assignments of `name` in an env file, or removes them if there is no value. */
export function editEnvFile(text: string, name: string, value?: string, raw = false): string {
  if (raw && value?.includes("\n")) throw new Error("A raw env file cannot hold a line break.");
  return text.replace(raw ? RAW_ASSIGNMENT : ASSIGNMENT, (whole, before, found, old, after) => {
    if (found !== name) return whole;
    return value === undefined ? "" : before + (raw ? value : quote(value, old)) + after;
  });
}

/** Sets an interpolation variable in the place that supplies it, or as a saved variable. */
export function setVariable(project: ComposeProject, name: string, value: string): ComposeProject {
  const { envFiles, variables } = project;
  const readsDefault =
    envFiles.length === 0 && !/^(1|true)$/.test(variables.COMPOSE_DISABLE_ENV_FILE ?? "");
  const file = (readsDefault ? [".env"] : envFiles).findLast((path) =>
    assigns(readFile(project, path), name),
  );
  return file && !Object.hasOwn(variables, name)
    ? withFile(project, file, editEnvFile(readFile(project, file), name, value))
    : { ...project, variables: { ...variables, [name]: value } };
}

/**
 * Returns the assignments that make `template` expand to `wanted` instead of `current`. Returns none
 * if the change is outside the variables, or could belong to more than one of them.
 */
export function solveTemplate(
  template: string,
  current: string,
  wanted: string,
): [string, string][] {
  const solve = (group: string): [string, string][] => {
    const references: { name: string; rejectsEmpty: boolean }[] = [];
    const pattern = template.replace(TEMPLATE_PART, (part, bare, braced) => {
      const name = bare ?? braced;
      if (!name) return part.slice(-1).replace(/\W/, "\\$&");
      const known = references.findIndex((other) => other.name === name);
      if (known >= 0) return `(?:\\${known + 1})`;
      references.push({ name, rejectsEmpty: /^\$\{\w+:(\?|-[^}])/.test(part) });
      return group;
    });
    const [before, after] = [current, wanted].map((text) =>
      text.match(new RegExp(`^${pattern}$`, "s"))?.slice(1),
    );
    if (!after || references.some(({ rejectsEmpty }, index) => rejectsEmpty && !after[index]))
      return [];
    return references.flatMap(({ name }, index) =>
      before?.[index] === after[index] ? [] : [[name, after[index] ?? ""]],
    );
  };
  const [greedy, lazy] = [solve("(.*)"), solve("(.*?)")];
  return JSON.stringify(greedy) === JSON.stringify(lazy) ? greedy : [];
}
