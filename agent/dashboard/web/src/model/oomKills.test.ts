import assert from "node:assert/strict";
import { test } from "node:test";
import { describeOomKills } from "./oomKills";

test("only a limit that was reached is blamed", () => {
  for (const [count, memoryLimitBytes, reachedLimit, expected] of [
    [3, 32n << 20n, true, "3 OOM kills (memory limit 32 MiB)"],
    [1, 0n, false, "1 OOM kill (node out of memory, no limit)"],
    [1, 1n << 30n, false, "1 OOM kill (node out of memory, limit 1 GiB not reached)"],
  ] as const) {
    assert.equal(describeOomKills({ count, memoryLimitBytes, reachedLimit }), expected);
  }
});
