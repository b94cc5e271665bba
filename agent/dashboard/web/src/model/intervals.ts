// The intervals of a usage history. Times are in milliseconds since the epoch.

import { durationMs, timestampMs } from "@bufbuild/protobuf/wkt";
import type { GetUsageHistoryResponse, UsagePoint } from "@/generated";

/** How long a busy node may take to add its latest sample. */
const MAX_SAMPLE_DELAY_MS = 30_000;

export interface Period {
  start: number;
  end: number;
}

export interface Interval extends Period {
  point: UsagePoint;
}

/** Returns a value of an interval, unless it is unknown. */
export type Measure = (point: UsagePoint) => number | undefined;

/** Returns the measured intervals, oldest first. The last interval ends with the measurements. */
export function intervalsOf({ points, step, end }: GetUsageHistoryResponse): Interval[] {
  const length = step ? durationMs(step) : 0;
  const limit = end ? timestampMs(end) : Number.POSITIVE_INFINITY;
  return points.map((point) => {
    const start = point.time ? timestampMs(point.time) : 0;
    return { start, end: Math.max(start, Math.min(start + length, limit)), point };
  });
}

/** Returns the interval with the present values, unless the measurements have ended before it. */
export function currentInterval(
  intervals: readonly Interval[],
  period: Period,
): Interval | undefined {
  const last = intervals.at(-1);
  return last && period.end - last.end <= MAX_SAMPLE_DELAY_MS ? last : undefined;
}

/**
 * Returns a column of times and a column per measure. A value spans its whole interval, so that a
 * spike does not seem to end before the deploy that caused it. A null marks a gap.
 */
export function stepColumns(
  intervals: readonly Interval[],
  measures: readonly Measure[],
): [number[], ...(number | null)[][]] {
  const corners = intervals.flatMap(({ start, end, point }, index) => {
    const isBeforeGap = (intervals[index + 1]?.start ?? end) > end;
    const gap = isBeforeGap ? [{ time: end, point: undefined }] : [];
    return [{ time: start, point }, { time: end, point }, ...gap];
  });
  return [
    corners.map(({ time }) => time),
    ...measures.map((measure) => corners.map(({ point }) => (point && measure(point)) ?? null)),
  ];
}

/** Returns the first of the intervals with the highest value, unless none is above zero. */
export function highest(intervals: readonly Interval[], measure: Measure): Interval | undefined {
  const values = intervals.map(({ point }) => measure(point) ?? 0);
  const maximum = Math.max(...values);
  return maximum > 0 ? intervals[values.indexOf(maximum)] : undefined;
}

/**
 * Returns the interval that a pointer at `time` means. An hour in a chart of 30 days is narrower
 * than a pixel, so a higher value within `tolerance` takes precedence.
 */
export function intervalAt(
  intervals: readonly Interval[],
  measure: Measure,
  time: number,
  tolerance: number,
): Interval | undefined {
  const near = intervals.filter(
    ({ start, end }) => start <= time + tolerance && end > time - tolerance,
  );
  const exact = near.findLast(({ start }) => start <= time) ?? near[0];
  return highest(exact ? [exact, ...near] : [], measure) ?? exact;
}
