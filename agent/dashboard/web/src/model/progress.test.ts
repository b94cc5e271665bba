import assert from "node:assert/strict";
import { test } from "node:test";
import { durationFromMs, timestampFromMs } from "@bufbuild/protobuf/wkt";
import { describeKill, describeProgress } from "./progress";

test("progress separates updated from running, and says when the next task starts", () => {
  for (const [up, running, nextStartMs, expected] of [
    [4n, 4n, 0, "4/4 running"],
    [1n, 3n, 0, "1/4 updated, 3/4 running"],
    [1n, 4n, 3_590_000, "1/4 updated, 4/4 running; the next starts in 59m"],
    [1n, 4n, 90_000, "1/4 updated, 4/4 running; the next starts in 1m30s"],
  ] as const) {
    const nextStartAt = timestampFromMs(nextStartMs);
    assert.equal(describeProgress({ up, running, desired: 4n, nextStartAt }, 0), expected);
  }
});

test("a kill names the grace period", () => {
  assert.equal(describeKill(durationFromMs(10_500)), "killed after stop_grace_period (10s500ms)");
});
