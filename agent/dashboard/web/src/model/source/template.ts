// Relates text with `${VARIABLE}` references to its deployed value.

const TEMPLATE_PART = /\$\$|\$(\w+)|\$\{(\w+)(?::?[-?][^${}]*)?\}|[\s\S]/g;
const [GREEDY, LAZY] = ["(.*)", "(.*?)"];

interface Reference {
  name: string;
  /** The reference in braces, with its default value. */
  source: string;
  expansion: string;
  /** Position of the expansion in the text. */
  start: number;
}

/** Protects text from interpolation. */
export function escapeDollars(text: string): string {
  return text.split("$").join("$$");
}

/** Returns what each reference stands for, if `template` can expand to `text`. */
export function matchTemplate(
  template: string,
  text: string,
  group = GREEDY,
): Reference[] | undefined {
  const references: { name: string; source: string }[] = [];
  const pattern = template.replace(TEMPLATE_PART, (part, bare, braced) => {
    const name = bare ?? braced;
    if (!name) return part.slice(-1).replace(/\W/, "\\$&");
    const known = references.findIndex((other) => other.name === name);
    references.push({ name, source: bare ? `\${${bare}}` : part });
    return known < 0 ? group : `(\\${known + 1})`;
  });
  const match = new RegExp(`^${pattern}$`, "ds").exec(text);
  if (!match) return undefined;
  return references.map((reference, index) => ({
    ...reference,
    expansion: match[index + 1] ?? "",
    start: match.indices?.[index + 1]?.[0] ?? 0,
  }));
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
  const solve = (group: string) => {
    const [before, after = []] = [current, wanted].map((text) =>
      matchTemplate(template, text, group),
    );
    // An empty value would select the default, or fail.
    if (after.some(({ source, expansion }) => !expansion && /^\$\{\w+:(\?|-[^}])/.test(source)))
      return [];
    const changed = after.filter(
      ({ expansion }, index) => before?.[index]?.expansion !== expansion,
    );
    return [...new Map(changed.map(({ name, expansion }) => [name, expansion]))];
  };
  const [greedy, lazy] = [solve(GREEDY), solve(LAZY)];
  return JSON.stringify(greedy) === JSON.stringify(lazy) ? greedy : [];
}

/**
 * Returns a template for `wanted` that keeps the references whose expansion is still in it, so that
 * editing a URL does not write out its password.
 */
export function rewriteTemplate(template: string, current: string, wanted: string): string {
  const references = matchTemplate(template, current) ?? [];
  const isAmbiguous =
    JSON.stringify(references) !== JSON.stringify(matchTemplate(template, current, LAZY) ?? []);
  const assigned = new Map(solveTemplate(template, current, wanted));
  let [result, offset] = ["", 0];
  for (const { name, source, expansion, start } of isAmbiguous
    ? joined(references, current)
    : references) {
    const end = start + expansion.length;
    const before = current.slice(Math.max(start - 1, 0), start);
    const after = current.charAt(end);
    const found = wanted.startsWith(current.slice(0, end + 1))
      ? start - before.length
      : wanted.indexOf(before + expansion + after, Math.max(offset - before.length, 0));
    const isExtended =
      !after && /[\w.-]/.test(wanted.charAt(found + before.length + expansion.length));
    if (found < 0 || isExtended || assigned.has(name)) continue;
    result += escapeDollars(wanted.slice(offset, found + before.length)) + source;
    offset = found + before.length + expansion.length;
  }
  return result + escapeDollars(wanted.slice(offset));
}

/** Treats references, and the text between them, as one. */
function joined([first, ...rest]: Reference[], text: string): Reference[] {
  if (!first) return [];
  const whole = { ...first };
  for (const { source, expansion, start } of rest) {
    const between = text.slice(whole.start + whole.expansion.length, start);
    whole.source += escapeDollars(between) + source;
    whole.expansion += between + expansion;
  }
  return [whole];
}
