import type { GetUsageHistoryResponse, ResourceUsage } from "@/generated";
import { formatByteRate, formatBytes, formatPercent } from "@/model/format";

type Metric = Exclude<keyof ResourceUsage, `$${string}`>;

export interface ChartSpec {
  title: string;
  series: { label: string; metric: Metric; color: string }[];
  format: (value: number) => string;
  /** Lowest upper end of the y axis, so that noise does not look like load. */
  minScale: number;
  /** Permitted distances between the ticks of the y axis. */
  increments?: number[];
}

const BLUE = "#3b8fea";
const VIOLET = "#a279f0";
const BYTE_AXIS = {
  minScale: 1024,
  increments: Array.from({ length: 50 }, (_, power) => 2 ** power),
};

export const CHARTS: ChartSpec[] = [
  {
    title: "CPU (100% is one core)",
    format: formatPercent,
    minScale: 0.01,
    series: [{ label: "Used", metric: "cpuCores", color: BLUE }],
  },
  {
    title: "Memory",
    format: formatBytes,
    ...BYTE_AXIS,
    series: [{ label: "Used", metric: "memoryBytes", color: BLUE }],
  },
  {
    title: "Network",
    format: formatByteRate,
    ...BYTE_AXIS,
    series: [
      { label: "In", metric: "receivedBytesPerSecond", color: BLUE },
      { label: "Out", metric: "sentBytesPerSecond", color: VIOLET },
    ],
  },
  {
    title: "Disk",
    format: formatByteRate,
    ...BYTE_AXIS,
    series: [
      { label: "Read", metric: "readBytesPerSecond", color: BLUE },
      { label: "Write", metric: "writtenBytesPerSecond", color: VIOLET },
    ],
  },
];

/** Returns times in seconds and one column per series. A null marks a gap in the measurements. */
export function chartData(
  { points, step }: GetUsageHistoryResponse,
  { series }: ChartSpec,
): [number[], ...(number | null)[][]] {
  const interval = Number(step?.seconds);
  const samples: { time: number; usage?: ResourceUsage }[] = [];
  for (const point of points) {
    const time = Number(point.time?.seconds);
    const expected = (samples.at(-1)?.time ?? time) + interval;
    if (time > expected) samples.push({ time: expected });
    samples.push({ time, usage: point.usage });
  }
  return [
    samples.map(({ time }) => time),
    ...series.map(({ metric }) => samples.map(({ usage }) => usage?.[metric] ?? null)),
  ];
}
