import assert from "node:assert/strict";
import { test } from "node:test";
import { graphColumns } from "./graph";

const columns = (graph: Record<string, string[]>) => graphColumns(new Map(Object.entries(graph)));

test("a service is left of all its dependencies", () => {
  assert.deepEqual(columns({ db: [], api: ["db"], web: ["db", "api", "missing"] }), [
    ["web"],
    ["api"],
    ["db"],
  ]);
});

test("the services of a cycle share a column", () => {
  assert.deepEqual(columns({ a: ["b"], b: ["a"] }), [["a", "b"]]);
});
