// Reads YAML as plain values, with aliases and merge keys resolved.

import {
  type Document,
  isAlias,
  isMap,
  isScalar,
  isSeq,
  type Pair,
  type ParsedNode,
  parseDocument,
  type YAMLMap,
} from "yaml";

/** Parsed scalars are strings or null, so that 1.10 and 022 stay as they were written. */
export type Value = string | number | boolean | null | undefined | Value[] | Mapping;
export type Mapping = { [key: string]: Value };
export type Path = (string | number)[];
export type Entry = Pair<ParsedNode, ParsedNode | null>;

export const MERGE_KEY = "<<";
/** Compose's tag for removing an inherited value. */
export const RESET_TAG = "!reset";

export function parseYaml(text: string) {
  const document = parseDocument(text, { uniqueKeys: false });
  const [error] = document.errors;
  if (error)
    throw new Error(
      `A form cannot edit the YAML near line ${error.linePos?.[0].line}. Use the editor.`,
    );
  return document;
}

export function isMapping(value: Value): value is Mapping {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/** Returns the items of a list, for which Compose also accepts a single item. */
export function asList(value: Value): Value[] {
  return Array.isArray(value) ? value : value == null ? [] : [value];
}

export function resolve(document: Document, node: ParsedNode | null): ParsedNode | null {
  if (!isAlias(node)) return node;
  const target = node.resolve(document);
  if (!target)
    throw new Error(`The change would remove the anchor &${node.source}. Use the editor.`);
  return target as ParsedNode;
}

/** Returns a mapping's own and merged entries, each with the mapping that contains it. */
export function entriesOf(document: Document, owner: YAMLMap.Parsed) {
  const entries = new Map<string, { owner: YAMLMap.Parsed; entry: Entry }>();
  for (const entry of owner.items) {
    const key = String(toValue(document, entry.key));
    if (key !== MERGE_KEY) {
      entries.set(key, { owner, entry });
      continue;
    }
    const merged = resolve(document, entry.value);
    for (const item of isSeq(merged) ? merged.items : [merged]) {
      const base = resolve(document, item);
      for (const [name, found] of isMap(base) ? entriesOf(document, base) : [])
        if (!entries.has(name)) entries.set(name, found);
    }
  }
  return entries;
}

export function toValue(document: Document, source: ParsedNode | null): Value {
  const node = resolve(document, source);
  if (node?.tag === RESET_TAG) return undefined;
  if (isSeq(node)) return node.items.map((item) => toValue(document, item));
  if (isMap(node)) {
    const entries = [...entriesOf(document, node)];
    return Object.fromEntries(
      entries.map(([key, { entry }]) => [key, toValue(document, entry.value)]),
    );
  }
  return isScalar(node) && node.value !== null ? node.source : null;
}

export function readYaml(text: string): Value {
  const document = parseYaml(text);
  return toValue(document, document.contents);
}

export function getIn(value: Value, [key, ...rest]: Path): Value {
  if (key === undefined) return value;
  if (!value || typeof value !== "object" || !Object.hasOwn(value, key)) return undefined;
  return getIn((value as Mapping)[key], rest);
}

/** Returns a copy of `root` that has `value` at `path`. */
export function setIn(root: Value, [key, ...rest]: Path, value: Value): Value {
  if (key === undefined) return value;
  const child = setIn(getIn(root, [key]), rest, value);
  if (typeof key === "number") return asList(root).with(key, child);
  return { ...(isMapping(root) && root), [key]: child };
}

/** Returns the first key or index at which two collections differ. */
export function firstDifference(a: Value, b: Value): string | undefined {
  const keys = [a, b].flatMap((value) => Object.keys(value ?? {}));
  return [...new Set(keys)].find((key) => !isSame(getIn(a, [key]), getIn(b, [key])));
}

/** Compares scalars by their text. An empty collection equals null. */
export function isSame(a: Value, b: Value): boolean {
  if (a === undefined || b === undefined) return a === b;
  if (typeof a !== "object" && typeof b !== "object") return String(a) === String(b);
  return typeof a === typeof b && firstDifference(a, b) === undefined;
}
