// The wording of progress and of kills, as in proto/src/api/progress.rs.

import { type Duration, durationMs, type Timestamp, timestampMs } from "@bufbuild/protobuf/wkt";
import { type KilledTask, TaskState } from "@/generated";

/** From this many seconds, the time to the next start is shown in whole minutes. */
const MAX_EXACT_SECONDS = 120;

interface Progress {
  up: bigint | number;
  running: bigint | number;
  desired: bigint | number;
  state?: TaskState;
  nextStartAt?: Timestamp;
}

/** Formats a duration as in a compose file, such as "1m30s". */
export function formatDuration(ms: number): string {
  const parts = [
    [ms / 3_600_000, "h"],
    [(ms / 60_000) % 60, "m"],
    [(ms / 1000) % 60, "s"],
    [ms % 1000, "ms"],
  ] as const;
  const shown = parts.filter(([count]) => count >= 1);
  return shown.map(([count, unit]) => `${Math.floor(count)}${unit}`).join("") || "0s";
}

/** Describes progress, as in "1/4 updated, 4/4 running; the next starts in 59m". */
export function describeProgress(progress: Progress, nowMs: number): string {
  const { up, running, desired, state, nextStartAt } = progress;
  const counts =
    running > up
      ? `${up}/${desired} updated, ${running}/${desired} running`
      : `${up}/${desired} ${state === TaskState.COMPLETE ? "complete" : "running"}`;

  const seconds = nextStartAt ? Math.floor((timestampMs(nextStartAt) - nowMs) / 1000) : 0;
  if (seconds <= 0) return counts;
  const rounded = seconds < MAX_EXACT_SECONDS ? seconds : seconds - (seconds % 60);
  return `${counts}; the next starts in ${formatDuration(rounded * 1000)}`;
}

export function describeKill(gracePeriod?: Duration): string {
  const period = formatDuration(gracePeriod ? durationMs(gracePeriod) : 0);
  return `killed after stop_grace_period (${period})`;
}

export function describeKilledTask({ name, gracePeriod }: KilledTask): string {
  return `${name} was ${describeKill(gracePeriod)}`;
}
