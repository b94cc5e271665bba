import { ChartLineIcon } from "lucide-preact";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import type { GetUsageHistoryResponse } from "@/generated";
import { Card } from "@/ui/Card";
import { Select, useUrlState } from "@/ui/fields";
import { lazy } from "@/ui/lazy";
import { Empty, Loaded, MissingNodes } from "@/ui/states";
import { usageInterval } from "./polling";
import { CHARTS } from "./series";

const Chart = lazy(async () => (await import("./Chart")).Chart);

const RANGES = {
  900: "Last 15 minutes",
  3600: "Last hour",
  21600: "Last 6 hours",
  86400: "Last 24 hours",
};

export function UsageCharts(scope: { stack?: string; service?: string; node?: string }) {
  const [range, setRange] = useUrlState("range", "900");
  const query = useQuery(
    (options) =>
      api.stats.getUsageHistory({ ...scope, range: { seconds: BigInt(range) } }, options),
    [scope.stack, scope.service, scope.node, range],
    { intervalMs: usageInterval() },
  );
  const rangeSelect = (
    <Select label="Time range" value={range} onChange={setRange}>
      {Object.entries(RANGES).map(([seconds, label]) => (
        <option key={seconds} value={seconds}>
          {label}
        </option>
      ))}
    </Select>
  );
  return (
    <Card title="Resource usage" actions={rangeSelect}>
      <Loaded query={query}>
        {(history) => (
          <>
            <ChartGrid history={history} />
            <MissingNodes errors={history.nodeErrors} />
          </>
        )}
      </Loaded>
    </Card>
  );
}

function ChartGrid({ history }: { history: GetUsageHistoryResponse }) {
  if (history.points.length === 0) {
    return (
      <Empty icon={ChartLineIcon} title="No measurements in this period">
        The first values appear about 30 seconds after a task starts.
      </Empty>
    );
  }
  return (
    <div class="charts">
      {CHARTS.map((chart) => (
        <Chart key={chart.title} spec={chart} history={history} />
      ))}
    </div>
  );
}
