// What each chart shows.

import type { GetUsageHistoryResponse, ResourceUsage, UsagePoint } from "@/generated";
import { formatByteRate, formatBytes, formatLatency, formatNumber, formatPercent } from "./format";
import type { Measure } from "./intervals";
import { formatBucket, percentileBucket } from "./latency";
import { SLOWER_THAN_CHOICES } from "./requests";

export interface Series {
  label: string;
  color: string;
  measure: Measure;
  /** A "limit" is a dashed line. A "bucket" is a band from the value down to the next integer. */
  shape?: "limit" | "bucket";
}

export interface ChartSpec {
  title: string;
  /** Follows the title. */
  unit?: string;
  /** The first series defines the chart's spikes. */
  series: [Series, ...Series[]];
  format: (value: number) => string;
  /** Formats the ticks of the y axis, if `format` does not suit them. */
  formatTick?: (value: number) => string;
  /** Lowest upper end of the y axis, so that noise does not look like load. */
  minScale: number;
  /** Permitted distances between the ticks of the y axis. */
  increments?: number[];
  /** Returns the log page's parameters that select the requests behind a spike. */
  requestFilter?: (point: UsagePoint) => Record<string, string>;
}

export const COLORS = {
  blue: "#3b8fea",
  violet: "#a279f0",
  red: "#e5484d",
  amber: "#e9a226",
  green: "#2fac72",
  gray: "#8a98ab",
};
const BYTE_AXIS = {
  minScale: 1024,
  increments: Array.from({ length: 50 }, (_, power) => 2 ** power),
};
const COUNT_AXIS = {
  format: formatNumber,
  minScale: 4,
  increments: Array.from({ length: 12 }, (_, power) => 10 ** power).flatMap((unit) =>
    [1, 2, 5].map((factor) => factor * unit),
  ),
};
const STEP_NAMES: Record<number, string> = { 300: "5 minutes", 3600: "hour" };

const usage =
  (metric: Exclude<keyof ResourceUsage, `$${string}`>): Measure =>
  (point) =>
    point.usage?.[metric];
const responses =
  (kind: "total" | "clientErrors" | "serverErrors"): Measure =>
  ({ requests }) =>
    Number(requests?.[kind] ?? 0);

/** Measures a percentile as the number of its bucket, starting at 1. */
const percentile =
  (percent: number): Measure =>
  ({ requests }) => {
    const index = percentileBucket(requests?.latencyBuckets ?? [], percent);
    return index === undefined ? undefined : index + 1;
  };

const CPU_CHART: ChartSpec = {
  title: "CPU",
  unit: "100% is one core",
  format: formatPercent,
  minScale: 0.01,
  series: [{ label: "Used", measure: usage("cpuCores"), color: COLORS.blue }],
};

const PEAK_MEMORY_CHART: ChartSpec = {
  title: "Peak memory",
  unit: "largest task",
  format: formatBytes,
  ...BYTE_AXIS,
  series: [
    {
      label: "Peak",
      measure: (point) => Number(point.peakMemoryBytes) || undefined,
      color: COLORS.blue,
    },
    {
      label: "Limit",
      measure: (point) => Number(point.memoryLimitBytes) || undefined,
      color: COLORS.red,
      shape: "limit",
    },
  ],
};

export const RESOURCE_CHARTS: ChartSpec[] = [
  CPU_CHART,
  {
    title: "Memory",
    format: formatBytes,
    ...BYTE_AXIS,
    series: [{ label: "Used", measure: usage("memoryBytes"), color: COLORS.blue }],
  },
  {
    title: "Network",
    format: formatByteRate,
    ...BYTE_AXIS,
    series: [
      { label: "In", measure: usage("receivedBytesPerSecond"), color: COLORS.blue },
      { label: "Out", measure: usage("sentBytesPerSecond"), color: COLORS.violet },
    ],
  },
  {
    title: "Disk",
    format: formatByteRate,
    ...BYTE_AXIS,
    series: [
      { label: "Read", measure: usage("readBytesPerSecond"), color: COLORS.blue },
      { label: "Write", measure: usage("writtenBytesPerSecond"), color: COLORS.violet },
    ],
  },
];

/** Gives each bucket the same height, so that the axis claims no more than the histogram knows. */
function latencyChart(bounds: readonly number[]): ChartSpec {
  const p99 = percentile(99);
  return {
    title: "Latency",
    unit: "as a range",
    format: (number) => formatBucket(number - 1, bounds),
    formatTick: (number) => {
      const bound = bounds[number - 1];
      return bound === undefined ? "" : formatLatency(bound);
    },
    minScale: 4,
    increments: [1, 2],
    series: [
      { label: "p99", measure: p99, color: COLORS.violet, shape: "bucket" },
      { label: "Median", measure: percentile(50), color: COLORS.blue, shape: "bucket" },
    ],
    requestFilter: (point): Record<string, string> => {
      const lowerBound = bounds[(p99(point) ?? 0) - 2] ?? 0;
      const slower = SLOWER_THAN_CHOICES.findLast((seconds) => seconds <= lowerBound);
      return slower ? { slower: String(slower) } : {};
    },
  };
}

/** Returns the charts of a service or stack. Those of requests need a route or past requests. */
export function applicationCharts(
  { step, points, latencyBoundsSeconds }: GetUsageHistoryResponse,
  hasRoutes: boolean,
): ChartSpec[] {
  const seconds = Number(step?.seconds);
  const counted = { ...COUNT_AXIS, unit: `per ${STEP_NAMES[seconds] ?? `${seconds} seconds`}` };
  const kills: ChartSpec = {
    title: "OOM kills",
    ...counted,
    series: [{ label: "Kills", measure: (point) => point.oomKills, color: COLORS.red }],
  };
  if (!hasRoutes && !points.some(({ requests }) => requests))
    return [CPU_CHART, PEAK_MEMORY_CHART, kills];

  const requests: ChartSpec = {
    title: "Requests",
    ...counted,
    series: [
      { label: "All", measure: responses("total"), color: COLORS.blue },
      { label: "4xx", measure: responses("clientErrors"), color: COLORS.violet },
    ],
  };
  const errors: ChartSpec = {
    title: "Errors",
    ...counted,
    series: [{ label: "5xx", measure: responses("serverErrors"), color: COLORS.red }],
    requestFilter: () => ({ status: "5xx" }),
  };
  const latency = latencyChart(latencyBoundsSeconds);
  return [requests, errors, latency, CPU_CHART, PEAK_MEMORY_CHART, kills];
}
