// Suggests compose keys and values from the published JSON Schema.

import { isMap, isPair, isSeq, parseDocument, visit } from "yaml";
import composeSchema from "../../../../../../docs/reference/compose.schema.json";

/** The keywords that `compose/src/spec/json_schema.rs` generates. */
interface Schema {
  $ref?: string;
  type?: string[];
  description?: string;
  properties?: Record<string, Schema>;
  additionalProperties?: Schema | boolean;
  items?: Schema;
  anyOf?: Schema[];
  enum?: unknown[];
}

export const SCHEMA: Schema & { definitions: Record<string, Schema> } = composeSchema;

/** Stands in for the word at the cursor, so that the parser can locate an incomplete line. */
const CURSOR = "__cursor__";

export interface Suggestion {
  label: string;
  apply?: string;
  info?: string;
}

function resolve(schema?: Schema | boolean): Schema | undefined {
  if (typeof schema !== "object") return undefined;
  return schema.$ref ? SCHEMA.definitions[schema.$ref.replace(/.*\//, "")] : schema;
}

/** Returns the suggestions for the word between the texts `before` and `after`. */
export function suggest(before: string, after: string): Suggestion[] {
  const isKey = /(^[ -]*|[{,] *)$/.test(before.slice(before.lastIndexOf("\n") + 1));
  const colon = isKey && !after.startsWith(":") ? ": " : "";
  let ancestors: readonly unknown[] = [];
  visit(parseDocument(before + CURSOR + colon + after), {
    Scalar(_, { value }, path) {
      if (value === CURSOR) ancestors = isKey ? path.slice(0, -1) : path;
    },
  });
  if (ancestors.length === 0) return [];

  let schema: Schema | undefined = SCHEMA;
  for (const node of ancestors) {
    if (isSeq(node)) schema = resolve(schema?.items);
    if (isPair(node))
      schema = resolve(schema?.properties?.[String(node.key)] ?? schema?.additionalProperties);
  }
  if (!isKey) return (schema?.anyOf?.[0]?.enum ?? []).map((value) => ({ label: String(value) }));
  const mapping = ancestors.at(-1);
  return Object.entries(schema?.properties ?? {})
    .filter(([key]) => !(isMap(mapping) && mapping.has(key)))
    .map(([label, { description }]) => ({ label, apply: label + colon, info: description }));
}
