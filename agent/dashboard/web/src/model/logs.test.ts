import assert from "node:assert/strict";
import { test } from "node:test";
import { create } from "@bufbuild/protobuf";
import { LogEntrySchema } from "@/generated";
import { parseColors } from "./ansi";
import { LogBuffer, type LogLimits, toLogLine, withMarkers } from "./logs";

function logLine(text: string, taskId = "", slot = 0n) {
  return toLogLine(create(LogEntrySchema, { line: new TextEncoder().encode(text), taskId, slot }));
}

function keptTimes(limits: LogLimits, times: number[]) {
  const buffer = new LogBuffer(limits);
  for (const time of times) buffer.push({ ...logLine("12345"), time });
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

test("colors are kept for display, and other escape sequences are dropped", () => {
  const { text, colored = "" } = logLine("\x1b[2K\x1b]8;;http://a\x07\x1b[1;31m<b>\x1b(B\x1b[m ok");
  const [red, plain] = parseColors(colored);
  assert.deepEqual([text, red?.text, plain?.text], ["<b> ok", "<b>", " ok"]);
  assert.match(red?.style.color ?? "", /187, 0, 0/);
  assert.equal(plain?.style.color, undefined);
});

test("a replacement is marked once, even while both tasks write", () => {
  const lines = [..."axbabc"].map((task) => logLine(task, task, task === "x" ? 2n : 1n));
  const marked = withMarkers(lines, (previous, next) => `${previous.taskId}>${next.taskId}`);
  assert.equal(marked.map(({ text }) => text).join(" "), "a x a>b b a b b>c c");
});
