import assert from "node:assert/strict";
import { test } from "node:test";
import { create } from "@bufbuild/protobuf";
import { AlertCondition, AlertSchema, TaskSchema, TaskState } from "@/generated";
import { isPastCrashLoop } from "./crashLoop";

const crashLoop = create(AlertSchema, { condition: AlertCondition.CRASH_LOOP });
const task = (state: TaskState, failures = 0) =>
  create(TaskSchema, { status: { state }, failures });
const healthy = task(TaskState.RUNNING);

test("a crash loop is past once every task runs without an earlier failure", () => {
  assert.ok(isPastCrashLoop(crashLoop, [healthy, healthy]));
});

test("a crash loop lasts while a task follows a failure or does not run", () => {
  for (const other of [
    task(TaskState.RUNNING, 1),
    task(TaskState.STARTING),
    task(TaskState.FAILED),
  ]) {
    assert.ok(!isPastCrashLoop(crashLoop, [healthy, other]));
  }
  assert.ok(!isPastCrashLoop(crashLoop, []));
});

test("running tasks do not excuse other alerts", () => {
  const alert = create(AlertSchema, { condition: AlertCondition.ROUTE_FAILING });
  assert.ok(!isPastCrashLoop(alert, [healthy]));
});
