import assert from "node:assert/strict";
import { test } from "node:test";
import { create } from "@bufbuild/protobuf";
import { LogBatchSchema, LogEntrySchema, LogStream } from "@/generated";
import { parseColors } from "./ansi";
import {
  LogBuffer,
  type LogLimits,
  shortenLine,
  toLogLine,
  unpackBatch,
  withMarkers,
} from "./logs";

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

test("a batch is split at byte offsets, and each line gets its source", () => {
  const batch = create(LogBatchSchema, {
    sources: [
      { serviceName: "web", slot: 1n },
      { serviceName: "web", slot: 2n, stream: LogStream.STDERR },
    ],
    sourceIndexes: [1, 0, 0],
    times: [1_000_000n, 2_000_000n, 2_500_000n],
    ends: [3, 3, 5],
    text: new TextEncoder().encode("ölok"),
  });
  assert.deepEqual(
    unpackBatch(batch).map(({ time, source, text, stderr }) => [time, source, text, stderr]),
    [
      [1, "web.2", "öl", true],
      [2, "web.1", "", false],
      [2.5, "web.1", "ok", false],
    ],
  );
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

test("a shortened line keeps its match, wherever that is", () => {
  for (const position of [0, 3997, 4000, 10_000, 19_999, 20_000]) {
    const line = `${"a".repeat(position)}Needle${"b".repeat(20_000 - position)}`;
    const shown = shortenLine(line, "needle");
    assert.ok(shown.includes("Needle"), `at ${position}`);
    assert.equal(shown.length, shortenLine(line).length);
  }
});
