import assert from "node:assert/strict";
import { test } from "node:test";
import { formatLatencyQuantile } from "./format";

test("a latency in the histogram's first bucket is shown as a bound", () => {
  assert.deepEqual([0.0025, 0.0075, 2].map(formatLatencyQuantile), ["< 5 ms", "7.5 ms", "2 s"]);
});
