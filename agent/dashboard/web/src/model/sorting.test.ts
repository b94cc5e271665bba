import assert from "node:assert/strict";
import { test } from "node:test";
import { type SortKey, sortRows } from "./sorting";

const sorted = (keys: SortKey[], descending: boolean) => sortRows(keys, (key) => key, descending);

test("empty cells come last in both directions", () => {
  assert.deepEqual(sorted(["", "w10", "w2"], false), ["w2", "w10", ""]);
  assert.deepEqual(sorted([undefined, 0, 0.5, 0.25, 3n], true), [3n, 0.5, 0.25, 0, undefined]);
});
