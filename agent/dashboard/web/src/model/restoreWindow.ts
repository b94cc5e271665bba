// Converts between the times of restore windows and the browser's time zone. The leader decides
// which times can be restored.

import { type Timestamp, timestampDate, timestampFromMs } from "@bufbuild/protobuf/wkt";
import type { RestoreWindow, StackRestore, VolumeOperationStatus } from "@/generated";

const MINUTE_MS = 60_000;
const DAY_MS = 86_400_000;

function wallClock(date: Date): string {
  return new Date(date.getTime() - date.getTimezoneOffset() * MINUTE_MS).toISOString().slice(0, 19);
}

/** Returns the value of a `datetime-local` input, with seconds. */
export function toLocalInput(time: Timestamp): string {
  return wallClock(timestampDate(time));
}

/**
 * Returns the instants that the value of a `datetime-local` input can mean, earliest first. There
 * are two if the clocks were set back, and none if they skipped the time or the value is incomplete.
 */
export function instantsOf(input: string): Timestamp[] {
  const asUtc = Date.parse(`${input}Z`);
  if (Number.isNaN(asUtc)) return [];

  const offsetAt = (time: number) => new Date(time).getTimezoneOffset() * MINUTE_MS;
  const offsets = new Set([offsetAt(asUtc - DAY_MS), offsetAt(asUtc + DAY_MS)]);
  return [...offsets]
    .filter((offset) => offsetAt(asUtc + offset) === offset)
    .map((offset) => timestampFromMs(asUtc + offset));
}

/** Formats a local time so that `ctl` accepts it for `--at`: "2026-01-31T12:00:05+01:00". */
export function formatInstant(time: Timestamp): string {
  const date = timestampDate({ ...time, nanos: 0 });
  const minutes = -date.getTimezoneOffset();
  const size = new Date(Math.abs(minutes) * MINUTE_MS).toISOString().slice(11, 16);
  const offset = minutes === 0 ? "Z" : (minutes > 0 ? "+" : "-") + size;
  return wallClock(date) + offset;
}

/** Converts the whole UTC seconds in a message of the leader to the time zone of the picker. */
export function localizeTimes(message: string): string {
  return message.replace(/\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ/g, (text) =>
    formatInstant(timestampFromMs(Date.parse(text))),
  );
}

/** Returns the time with which a picker starts: the latest that every window has reached. */
export function suggestedTime(windows: RestoreWindow[]): Timestamp | undefined {
  const ends = windows.flatMap(({ intervals }) => intervals.at(-1)?.end ?? []);
  return ends.toSorted((left, right) => Number(left.seconds - right.seconds))[0];
}

/**
 * Returns the request fields that restore what the plan for the time `at` shows, even if a backup
 * ends meanwhile. A backup ID would turn the replay of the log off.
 */
export function pinBackup(plan: StackRestore, at?: Timestamp) {
  if (plan.exactTime) return { at };
  return plan.backup ? { backup: plan.backup } : { at: plan.backedUpAt };
}

/** Like `pinBackup`, for the snapshot of a volume. */
export function pinSnapshot(plan: VolumeOperationStatus, at?: Timestamp) {
  return plan.snapshot && !plan.replayUntil ? { snapshot: plan.snapshot.id } : { at };
}
