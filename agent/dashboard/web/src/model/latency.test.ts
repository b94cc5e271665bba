import assert from "node:assert/strict";
import { test } from "node:test";
import { formatBucket, LATENCY_BOUNDS, percentileBucket } from "./latency";

test("three requests of about a second have the range of their bucket as each percentile", () => {
  const buckets = [0n, 0n, 0n, 0n, 0n, 0n, 0n, 0n, 3n];
  for (const percent of [50, 99])
    assert.equal(formatBucket(percentileBucket(buckets, percent) ?? 0, LATENCY_BOUNDS), "1–2.5 s");
});

test("a percentile is in the first bucket that reaches its rank", () => {
  for (const [buckets, percent, expected] of [
    [[], 50, undefined],
    [[0n, 0n], 50, undefined],
    [[1n, 1n], 50, 0],
    [[99n, 0n, 1n], 99, 0],
    [[98n, 0n, 1n], 99, 2],
  ] as const)
    assert.equal(percentileBucket(buckets, percent), expected);
});

test("the outer buckets are open, and a range repeats its unit only if that changes", () => {
  assert.deepEqual(
    [0, 1, 7, 11].map((index) => formatBucket(index, LATENCY_BOUNDS)),
    ["< 5 ms", "5–10 ms", "500 ms–1 s", "> 10 s"],
  );
});
