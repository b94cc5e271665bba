// Formats the values that a form adds to a YAML file.

import { isScalar, parseDocument } from "yaml";
import { isMapping, type Value } from "./yamlValue";

/** Quotes a string unless both YAML 1.1 and 1.2 read it back unchanged. */
function formatString(text: string, inFlow: boolean): string {
  const isPlain =
    /^[\w./$][ -~]*$/.test(text) &&
    !(inFlow && /[,:?[\]{}]/.test(text)) &&
    (["1.1", "1.2"] as const).every((version) => {
      const { contents } = parseDocument(text, { version });
      return isScalar(contents) && contents.value === text;
    });
  return isPlain ? text : JSON.stringify(text);
}

function definedEntries(value: Value): [string, Value][] {
  const entries = typeof value === "object" ? Object.entries(value ?? {}) : [];
  return entries.filter(([, item]) => item !== undefined);
}

/** Returns whether a value needs lines of its own in block style. */
export function isBlock(value: Value): boolean {
  return definedEntries(value).length > 0;
}

/** Formats a value on one line. */
export function formatInline(value: Value, inFlow = false): string {
  if (Array.isArray(value)) return `[${value.map((item) => formatInline(item, true)).join(", ")}]`;
  if (!isMapping(value))
    return typeof value === "string" ? formatString(value, inFlow) : String(value);
  const entries = definedEntries(value).map((entry) =>
    entry.map((part) => formatInline(part, true)).join(": "),
  );
  return `{${entries.join(", ")}}`;
}

/** Formats a value in block style, indenting each level by `indent`. */
export function formatLines(value: Value, indent: string): string[] {
  if (!isBlock(value)) return [formatInline(value)];
  return definedEntries(value).flatMap(([key, item]) => {
    const lines = formatLines(item, indent);
    if (Array.isArray(value)) return lines.map((line, index) => (index ? "  " : "- ") + line);
    const label = `${formatInline(key)}:`;
    return isBlock(item) ? [label, ...lines.map((line) => indent + line)] : `${label} ${lines[0]}`;
  });
}
