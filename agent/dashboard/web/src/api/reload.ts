// Decides when a query loads its data again.

import { type Duration, durationMs, type Timestamp, timestampMs } from "@bufbuild/protobuf/wkt";
import {
  Code,
  ConnectError,
  type ContextValues,
  createContextKey,
  createContextValues,
} from "@connectrpc/connect";
import { signal } from "@preact/signals";
import { isTransient } from "./errors";

const ERROR_RETRY_INTERVAL_MS = 5000;
/** Minimum time between two loads of a live query, however often the cluster changes. */
const MIN_RELOAD_INTERVAL_MS = 1000;
/** A live query pauses this many times as long as its call took, which spares a busy manager. */
const RELOAD_PAUSE_FACTOR = 5;
const MAX_RELOAD_PAUSE_MS = 10_000;
/** A longer delay would overflow a timer, which then fires at once. */
const MAX_TIMER_MS = 2 ** 31 - 1;

/** Counts the commits that the watch has reported, and its reconnections. */
const clusterChanges = signal(0);
/** For the methods that the latest change has not affected, the count of the last one that has. */
let lastAffected = new Map<string, number>();

const lastChangeOf = (method: string) => lastAffected.get(method) ?? clusterChanges.peek();

/** Reloads the live queries, except those that have called only the `unaffected` methods. */
export function reportChange(unaffected: readonly string[]) {
  lastAffected = new Map(unaffected.map((method) => [method, lastChangeOf(method)]));
  clusterChanges.value++;
}

/** Returns whether a change after the count `seen` can affect a query that has called `methods`. */
function isOutdated(methods: Set<string>, seen: number): boolean {
  const changes = methods.size > 0 ? [...methods].map(lastChangeOf) : [clusterChanges.peek()];
  return changes.some((count) => count > seen);
}

/** The set in which the transport records the methods that a query calls. */
export const CALLED_METHODS = createContextKey<Set<string> | undefined>(undefined);

/** The options that a query passes to each of its calls. */
export interface LoadOptions {
  signal: AbortSignal;
  contextValues: ContextValues;
}

export interface Schedule<T> {
  /** Reloads after each commit that can affect the result. For data in the cluster state. */
  live?: boolean;
  /** Reloads after this time. For samples, and for results that change without a commit. */
  intervalMs?: number | ((data: T) => number | undefined);
}

/** Returns the `intervalMs` that reloads a result once the first of its future `times` has come. */
export function untilFirst(times: (Timestamp | undefined)[]): number | undefined {
  const left = times.map((time) => (time ? timestampMs(time) - Date.now() : 0));
  return afterShortest(left.filter((delay) => delay > 0));
}

/** Returns the `intervalMs` that reloads a result once the first of its `lifetimes` has passed. */
export function afterFirst(lifetimes: (Duration | undefined)[]): number | undefined {
  return afterShortest(lifetimes.filter((lifetime) => lifetime !== undefined).map(durationMs));
}

function afterShortest(delaysMs: number[]): number | undefined {
  const first = Math.min(...delaysMs);
  return first < MAX_TIMER_MS / 2 ? first + MIN_RELOAD_INTERVAL_MS : undefined;
}

/** Resolves after `timeoutMs`, once a change makes `isDue` true, or when aborted. */
function waitForReload(abort: AbortSignal, timeoutMs?: number, isDue?: () => boolean) {
  const { promise, resolve } = Promise.withResolvers<void>();
  const finish = () => resolve();
  const timer = timeoutMs === undefined ? undefined : setTimeout(finish, timeoutMs);
  const unsubscribe = clusterChanges.subscribe(() => {
    if (abort.aborted || isDue?.()) finish();
  });
  abort.addEventListener("abort", finish);

  return promise.finally(() => {
    clearTimeout(timer);
    unsubscribe();
    abort.removeEventListener("abort", finish);
  });
}

/** Calls `load` according to `schedule` until it is aborted, and reports each outcome. */
export async function keepLoading<T>(
  load: (options: LoadOptions) => Promise<T>,
  { live, intervalMs }: Schedule<T>,
  abort: AbortSignal,
  report: { data: (data: T) => void; error: (error: unknown) => void },
) {
  while (!abort.aborted) {
    const seen = clusterChanges.peek();
    const methods = new Set<string>();
    const contextValues = createContextValues().set(CALLED_METHODS, methods);
    const start = performance.now();
    let delay = typeof intervalMs === "number" ? intervalMs : undefined;
    try {
      const data = await load({ signal: abort, contextValues });
      if (abort.aborted) return;
      report.data(data);
      if (typeof intervalMs === "function") delay = intervalMs(data);
    } catch (error) {
      if (abort.aborted) return;
      report.error(error);
      // A denial is recorded as an event, whose commit would cause the next attempt.
      if (ConnectError.from(error).code === Code.PermissionDenied) return;
      if (isTransient(error)) delay = ERROR_RETRY_INTERVAL_MS;
    }
    if (!live && !delay) return;

    const duration = performance.now() - start;
    const pause = live ? Math.max(MIN_RELOAD_INTERVAL_MS, duration * RELOAD_PAUSE_FACTOR) : 0;
    await Promise.all([
      waitForReload(abort, Math.min(pause, MAX_RELOAD_PAUSE_MS)),
      waitForReload(abort, delay || undefined, () => live === true && isOutdated(methods, seen)),
    ]);
  }
}
