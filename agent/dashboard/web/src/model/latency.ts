// Percentiles of the ingress's latency histogram. Only their buckets are known.

import { formatLatency } from "./format";

/** The upper bounds of RouteTraffic.latency_buckets, in seconds. */
export const LATENCY_BOUNDS = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10];

/** Returns the index of the bucket that holds a percentile, if there were any requests. */
export function percentileBucket(buckets: readonly bigint[], percent: number): number | undefined {
  const total = buckets.reduce((sum, count) => sum + count, 0n);
  if (total === 0n) return undefined;
  let seen = 0n;
  return buckets.findIndex((count) => {
    seen += count;
    return seen * 100n >= total * BigInt(percent);
  });
}

/** Formats a bucket as "< 5 ms", "1–2.5 s" or "> 10 s". */
export function formatBucket(index: number, bounds: readonly number[]): string {
  const [lower, upper] = [bounds[index - 1], bounds[index]];
  if (upper === undefined) return `> ${formatLatency(bounds.at(-1) ?? 0)}`;
  if (lower === undefined) return `< ${formatLatency(upper)}`;
  const hasSameUnit = lower < 1 === upper < 1;
  const from = hasSameUnit ? Number.parseFloat(formatLatency(lower)) : formatLatency(lower);
  return `${from}–${formatLatency(upper)}`;
}
