import assert from "node:assert/strict";
import { test } from "node:test";
import { currentTask } from "./replicas";

const task = (id: string, slot: bigint, nodeId = "n1") => ({ id, serviceId: "s", slot, nodeId });

test("a choice follows its replica, and never becomes another", () => {
  for (const [running, chosen, expected] of [
    [[task("new", 2n), task("old", 2n)], task("old", 2n), "old"],
    [[task("first", 1n), task("new", 2n, "n2")], task("old", 2n), "new"],
    [[task("first", 1n)], task("old", 2n), undefined],
    [[task("first", 0n), task("new", 0n, "n2")], task("old", 0n, "n2"), "new"],
  ] as const)
    assert.equal(currentTask(running, chosen)?.id, expected);
});
