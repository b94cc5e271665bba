import assert from "node:assert/strict";
import { test } from "node:test";
import { create } from "@bufbuild/protobuf";
import { LogEntrySchema } from "@/generated";
import { LogBuffer, type LogLimits, toLogLine } from "./logs";

function keptTimes(limits: LogLimits, times: number[]) {
  const buffer = new LogBuffer(limits);
  for (const time of times) buffer.push({ time, source: "web.1", text: "12345", stderr: false });
  const { lines, dropped } = buffer.snapshot();
  assert.equal(lines.length + dropped, times.length);
  return lines.map(({ time }) => time);
}

test("the newest lines are kept in order, even if older lines arrive later", () => {
  assert.deepEqual(keptTimes({ lines: 3, characters: 1000 }, [7, 9, 1, 2, 3, 4, 8, 5]), [7, 8, 9]);
});

test("long lines are limited by their total size", () => {
  assert.deepEqual(keptTimes({ lines: 1000, characters: 12 }, [1, 2, 3, 4, 5, 6]), [5, 6]);
});

test("color codes are removed", () => {
  const line = new TextEncoder().encode("\x1b[1;31merror\x1b[0m\r");
  assert.equal(toLogLine(create(LogEntrySchema, { line })).text, "error");
});
