// Reads YAML as plain values, with aliases and merge keys resolved.

import {
  isMap,
  isScalar,
  isSeq,
  type Pair,
  type ParsedNode,
  parseDocument,
  visit,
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

/** The node that each alias refers to. The library would search the document for every lookup. */
const aliasTargets = new WeakMap<object, ParsedNode>();

export function parseYaml(text: string) {
  const document = parseDocument(text, { uniqueKeys: false });
  const [error] = document.errors;
  if (error)
    throw new Error(
      `A form cannot edit the YAML near line ${error.linePos?.[0].line}. Use the editor.`,
    );
  const anchors = new Map<string, ParsedNode>();
  visit(document, {
    Alias(_, alias) {
      const target = anchors.get(alias.source);
      if (!target)
        throw new Error(`The change would remove the anchor &${alias.source}. Use the editor.`);
      aliasTargets.set(alias, target);
    },
    Value(_, node) {
      if (node.anchor) anchors.set(node.anchor, node as ParsedNode);
    },
  });
  return document;
}

export function isMapping(value: Value): value is Mapping {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/** Returns the items of a list, for which Compose also accepts a single item. */
export function asList(value: Value): Value[] {
  return Array.isArray(value) ? value : value == null ? [] : [value];
}

export function resolve(node: ParsedNode | null): ParsedNode | null {
  return node && (aliasTargets.get(node) ?? node);
}

/** Returns a mapping's own and merged entries, each with the mapping that contains it. */
export function entriesOf(owner: YAMLMap.Parsed) {
  const entries = new Map<string, { owner: YAMLMap.Parsed; entry: Entry }>();
  for (const entry of owner.items) {
    const key = String(toValue(entry.key));
    if (key !== MERGE_KEY) {
      entries.set(key, { owner, entry });
      continue;
    }
    const merged = resolve(entry.value);
    for (const item of isSeq(merged) ? merged.items : [merged]) {
      const base = resolve(item);
      for (const [name, found] of isMap(base) ? entriesOf(base) : [])
        if (!entries.has(name)) entries.set(name, found);
    }
  }
  return entries;
}

export function toValue(source: ParsedNode | null): Value {
  const node = resolve(source);
  if (node?.tag === RESET_TAG) return undefined;
  if (isSeq(node)) return node.items.map((item) => toValue(item));
  if (isMap(node)) {
    const entries = [...entriesOf(node)];
    return Object.fromEntries(entries.map(([key, { entry }]) => [key, toValue(entry.value)]));
  }
  return isScalar(node) && node.value !== null ? node.source : null;
}

export function readYaml(text: string): Value {
  return toValue(parseYaml(text).contents);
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
