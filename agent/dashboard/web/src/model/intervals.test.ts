import assert from "node:assert/strict";
import { test } from "node:test";
import { create } from "@bufbuild/protobuf";
import { AlertSchema, GetUsageHistoryResponseSchema, StackMarkerSchema } from "@/generated";
import {
  currentInterval,
  highest,
  intervalAt,
  intervalsOf,
  type Measure,
  stepColumns,
} from "./intervals";
import { timelineOf } from "./timeline";

const at = (seconds: number) => ({ seconds: BigInt(seconds) });
const kills: Measure = ({ oomKills }) => oomKills;

/** Returns intervals of 10 seconds from the number of kills at each start. */
function intervals(killsByStart: Record<number, number>, end = 1000) {
  const points = Object.entries(killsByStart).map(([start, oomKills]) => ({
    time: at(Number(start)),
    oomKills,
  }));
  return intervalsOf(create(GetUsageHistoryResponseSchema, { step: at(10), end: at(end), points }));
}

test("a value spans its interval, a gap stays empty, and the last interval is cut off", () => {
  const [times, values] = stepColumns(intervals({ 0: 1, 10: 0, 40: 2 }, 44), [kills]);
  assert.deepEqual(
    times.map((time) => time / 1000),
    [0, 10, 10, 20, 20, 40, 44],
  );
  assert.deepEqual(values, [1, 1, 0, 0, null, 2, 2]);
});

test("the last usage of a stopped service is not current", () => {
  for (const [end, expected] of [
    [15, 10_000],
    [50, 10_000],
    [51, undefined],
  ] as const) {
    const period = { start: 0, end: end * 1000 };
    assert.equal(currentInterval(intervals({ 0: 1, 10: 1 }, end), period)?.start, expected);
  }
});

test("the pointer selects a nearby spike, and otherwise the interval under it", () => {
  const measured = intervals({ 0: 1, 10: 1, 20: 1, 30: 9, 40: 0, 50: 0, 60: 0 });
  for (const [seconds, expected] of [
    [8, 0],
    [27, 30_000],
    [43, 30_000],
    [58, 50_000],
    [90, undefined],
  ] as const)
    assert.equal(intervalAt(measured, kills, seconds * 1000, 4000)?.start, expected);
  assert.equal(highest(intervals({ 0: 0 }), kills), undefined);
});

test("kills are attributed to a deploy only if they certainly followed it", () => {
  const markers = [
    { time: at(135), revision: 3n },
    { time: at(112), revision: 2n, manual: true },
    { time: at(20), revision: 2n },
    { time: at(10), revision: 1n },
  ].map((marker) => create(StackMarkerSchema, marker));
  const alert = create(AlertSchema, { meta: { createdAt: at(150) } });
  const measured = intervals({ 100: 1, 110: 0, 120: 2, 130: 4, 140: 8 });

  const timeline = timelineOf({ start: 100_000, end: 200_000 }, measured, markers, [alert]);
  const summary = timeline.map((entry) => [
    `${entry.kind} ${entry.start / 1000}-${entry.end / 1000}`,
    ...(entry.kind === "kills" ? [entry.count, entry.deploy?.revision] : []),
  ]);
  assert.deepEqual(summary, [
    ["alert 150-200"],
    ["kills 140-150", 8, 3n],
    ["change 135-135"],
    ["kills 130-140", 4, undefined],
    ["change 112-112"],
    ["kills 100-130", 3, 2n],
    ["change 20-20"],
  ]);
});
