// Loads a usage history, and lays out its charts.

import { ChartLineIcon } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useMemo, useState } from "preact/hooks";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import type { GetUsageHistoryResponse } from "@/generated";
import type { ChartSpec } from "@/model/charts";
import { formatTime } from "@/model/format";
import { currentInterval, type Interval, intervalsOf, type Period } from "@/model/intervals";
import { Select, useUrlState } from "@/ui/fields";
import { lazy } from "@/ui/lazy";
import { Empty, MissingNodes } from "@/ui/states";
import type { ChartProps } from "./Chart";
import { usageInterval } from "./polling";

const Chart = lazy(async () => (await import("./Chart")).Chart);

const RANGES = {
  900: "Last 15 minutes",
  3600: "Last hour",
  21600: "Last 6 hours",
  86400: "Last 24 hours",
  604800: "Last 7 days",
  2592000: "Last 30 days",
};
/** Longer ranges have intervals of at least five minutes, so they are polled less often. */
const MAX_FINE_RANGE_SECONDS = 3600;
const COARSE_POLL_INTERVAL_MS = 60_000;
const MIN_SPAN_MS = 300_000;

export interface HistoryScope {
  stack?: string;
  service?: string;
  node?: string;
}

export interface History {
  response: GetUsageHistoryResponse;
  intervals: Interval[];
  /** The selected range, without the time long before the first measurement. */
  period: Period;
}

function toHistory(response: GetUsageHistoryResponse, rangeMs: number): History {
  const intervals = intervalsOf(response);
  const end = response.end ? Number(response.end.seconds) * 1000 : Date.now();
  // The margin has room for the deploy that started the first task.
  const first = (intervals[0]?.start ?? 0) - MIN_SPAN_MS;
  return { response, intervals, period: { start: Math.max(first, end - rangeMs), end } };
}

/** Loads the history for the range in the URL, and returns the control that selects the range. */
export function useHistory(scope: HistoryScope, initial: keyof typeof RANGES) {
  const [selected, setRange] = useUrlState("range", String(initial));
  const seconds = Object.hasOwn(RANGES, selected) ? Number(selected) : initial;
  const slowest = seconds > MAX_FINE_RANGE_SECONDS ? COARSE_POLL_INTERVAL_MS : 0;
  const intervalMs = Math.max(usageInterval(), slowest);
  const { data, error } = useQuery(
    (options) =>
      api.stats.getUsageHistory({ ...scope, range: { seconds: BigInt(seconds) } }, options),
    [scope.stack, scope.service, scope.node, seconds],
    { intervalMs },
  );
  const history = useMemo(() => data && toHistory(data, seconds * 1000), [data]);

  const rangeSelect = (
    <Select label="Time range" value={String(seconds)} onChange={setRange}>
      {Object.entries(RANGES).map(([value, label]) => (
        <option key={value} value={value}>
          {label}
        </option>
      ))}
    </Select>
  );
  return { query: { data: history, error }, rangeSelect };
}

interface ChartGridProps extends Pick<ChartProps, "timeline" | "linkOf"> {
  history: History;
  charts: ChartSpec[];
  /** Adds to the times of the interval that the legends show. */
  describe?: (interval: Interval) => ComponentChildren;
}

export function ChartGrid({ history, charts, describe, ...props }: ChartGridProps) {
  const { response, intervals, period } = history;
  const [hovered, setHovered] = useState<Interval>();
  const last = intervals.at(-1);
  const shown = hovered ?? currentInterval(intervals, period);
  const shared = { ...props, intervals, period, hovered, onHover: setHovered };
  return (
    <>
      {last ? (
        <>
          <p class="chart-interval">
            {shown
              ? `${formatTime(shown.start)} to ${formatTime(shown.end)}`
              : `No measurements since ${formatTime(last.end)}`}
            {shown && describe?.(shown)}
          </p>
          <div class="charts">
            {charts.map((spec) => (
              <Chart key={spec.title} spec={spec} {...shared} />
            ))}
          </div>
        </>
      ) : (
        <Empty icon={ChartLineIcon} title="No measurements in this period">
          The first values appear about 30 seconds after a task starts.
        </Empty>
      )}
      <MissingNodes errors={response.nodeErrors} />
      {response.removedNodes.length > 0 && (
        <p class="footnote">
          Excludes {response.removedNodes.join(", ")}, which left the cluster in this period.
        </p>
      )}
    </>
  );
}
