import { RESOURCE_CHARTS } from "@/model/charts";
import { Card } from "@/ui/Card";
import { Loaded } from "@/ui/states";
import { ChartGrid, type HistoryScope, useHistory } from "./history";

export function UsageCharts(scope: HistoryScope) {
  const { query, rangeSelect } = useHistory(scope, 900);
  return (
    <Card title="Resource usage" actions={rangeSelect}>
      <Loaded query={query}>
        {(history) => <ChartGrid history={history} charts={RESOURCE_CHARTS} />}
      </Loaded>
    </Card>
  );
}
