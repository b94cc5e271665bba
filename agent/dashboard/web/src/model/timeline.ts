// The deploys, OOM kills and alerts that charts mark. Times are in milliseconds since the epoch.

import { type Timestamp, timestampMs } from "@bufbuild/protobuf/wkt";
import type { Alert, StackMarker } from "@/generated";
import type { Interval, Period } from "./intervals";

export type TimelineEntry = Period &
  (
    | { kind: "change"; marker: StackMarker }
    | { kind: "alert"; alert: Alert }
    | { kind: "kills"; count: number; deploy?: StackMarker }
  );

const timeOf = (time?: Timestamp) => (time ? timestampMs(time) : 0);

/** Returns the latest deploy before `time`. The API lists `markers` newest first. */
export function deployBefore(markers: readonly StackMarker[], time: number) {
  return markers.find((marker) => !marker.manual && timeOf(marker.time) < time);
}

/**
 * Adds up the kills between two deploys. A kill in an interval with a deploy may have come before or
 * after it, so that interval gets an entry of its own, which names no deploy.
 */
function killEntries(intervals: readonly Interval[], markers: readonly StackMarker[]) {
  const entries = new Map<unknown, TimelineEntry & { kind: "kills" }>();
  for (const { start, end, point } of intervals.filter(({ point }) => point.oomKills > 0)) {
    const deploy = deployBefore(markers, start);
    const isCertain = deploy === deployBefore(markers, end);
    const key = isCertain ? deploy : start;
    const earlier = entries.get(key);
    entries.set(key, {
      kind: "kills",
      start: earlier?.start ?? start,
      end,
      count: (earlier?.count ?? 0) + point.oomKills,
      deploy: isCertain ? deploy : undefined,
    });
  }
  return [...entries.values()];
}

/** Returns what happened in `period`, newest first, and the deploy that was live at its start. */
export function timelineOf(
  period: Period,
  intervals: readonly Interval[],
  markers: readonly StackMarker[],
  alerts: readonly Alert[],
): TimelineEntry[] {
  const initial = deployBefore(markers, period.start);
  const changes = markers
    .filter((marker) => marker === initial || timeOf(marker.time) >= period.start)
    .map((marker): TimelineEntry => {
      const time = timeOf(marker.time);
      return { kind: "change", start: time, end: time, marker };
    });
  const raised = alerts.map((alert): TimelineEntry => {
    const start = timeOf(alert.meta?.createdAt);
    const end = alert.resolvedAt ? timeOf(alert.resolvedAt) : Math.max(start, period.end);
    return { kind: "alert", start, end, alert };
  });
  const entries = [...changes, ...raised, ...killEntries(intervals, markers)];
  return entries.sort((a, b) => b.start - a.start);
}
