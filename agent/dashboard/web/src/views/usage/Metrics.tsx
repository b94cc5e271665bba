// The Metrics tab of a service or stack.

import { create } from "@bufbuild/protobuf";
import { useMemo } from "preact/hooks";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { type Service, StackMarkerSchema } from "@/generated";
import { applicationCharts, type ChartSpec, COLORS } from "@/model/charts";
import { plural } from "@/model/format";
import type { Interval, Period } from "@/model/intervals";
import { hasRoutes, nameOf } from "@/model/objects";
import { paths } from "@/model/paths";
import { deployBefore, timelineOf } from "@/model/timeline";
import { canReadLogs } from "@/state/user";
import { Card } from "@/ui/Card";
import { Loaded, Notices } from "@/ui/states";
import { rangeQuery, toTimestamps } from "@/ui/TimeRange";
import { ServiceLinks } from "@/ui/text";
import { MarkerSummary, useMarkers } from "@/views/stacks/markers";
import { ChartGrid, type History, useHistory } from "./history";
import { Timeline } from "./Timeline";

/** Nodes sample at about the end of an interval, so its events can lie just outside it. */
const SAMPLE_SKEW_MS = 2000;
const MARKS = [
  ["deploy", "Deploy", COLORS.green],
  ["deploy", "Manual change", COLORS.gray],
  ["kill", "OOM kill", COLORS.red],
  ["alert", "Alert", COLORS.amber],
];

interface MetricsProps {
  /** Empty for a service outside any stack. */
  stack: string;
  /** The charted service. Without it, the charts add up `services`. */
  service?: Service;
  services: readonly Service[];
}

/** Presents the revisions of a service outside any stack as deploys, newest first. */
function revisionMarkers({ revisions }: Service) {
  const markers = revisions.map(({ createdAt, number, user, origin }) =>
    create(StackMarkerSchema, { time: createdAt, revision: number, user, description: origin }),
  );
  return markers.sort((a, b) => Number(b.revision - a.revision));
}

function useTimeline({ stack, service }: MetricsProps, history?: History) {
  const stackMarkers = useMarkers(stack);
  const alerts = useQuery(
    async (options) => {
      if (!history) return undefined;
      const filter = { stack, name: service?.id, ...toTimestamps({ since: history.period.start }) };
      return api.alerts.listAlerts({ filter }, options);
    },
    [stack, service?.id],
    { version: history },
  );
  const markers = useMemo(
    () => (service && !stack ? revisionMarkers(service) : (stackMarkers.data ?? [])),
    [stackMarkers.data, service?.meta?.version],
  );
  const timeline = useMemo(
    () =>
      history && timelineOf(history.period, history.intervals, markers, alerts.data?.alerts ?? []),
    [history, markers, alerts.data],
  );

  const omitted = alerts.data?.omitted;
  const problems = [
    stackMarkers.error && `Cannot load the deploys: ${stackMarkers.error}`,
    alerts.error && `Cannot load the alerts: ${alerts.error}`,
    omitted ? `This period has ${plural(omitted, "older alert")}, which are not shown.` : "",
  ];
  return { markers, timeline, problems };
}

export function Metrics(props: MetricsProps) {
  const { stack, service, services } = props;
  const { query, rangeSelect } = useHistory(
    service ? { service: nameOf(service) } : { stack },
    86_400,
  );
  const { markers, timeline, problems } = useTimeline(props, query.data);
  const isRouted = services.some(hasRoutes);
  const charts = useMemo(
    () => (query.data ? applicationCharts(query.data.response, isRouted) : []),
    [query.data, isRouted],
  );

  const page = service ? paths.service(nameOf(service)) : paths.stack(stack);
  const logsOf = ({ start, end }: Period, filter?: Record<string, string>) => {
    const requests = isRouted ? `&${new URLSearchParams({ requests: "on", ...filter })}` : "";
    return `${page}/logs${rangeQuery(start - SAMPLE_SKEW_MS, end + SAMPLE_SKEW_MS)}${requests}`;
  };
  const linkOf = (spec: ChartSpec, interval: Interval) =>
    logsOf(interval, spec.requestFilter?.(interval.point));
  const describe = ({ end }: Interval) => {
    const deploy = deployBefore(markers, end);
    if (!deploy) return null;
    return (
      <>
        {" · "}Latest deploy: #{String(deploy.revision)} <MarkerSummary marker={deploy} />
      </>
    );
  };

  const hasLogs = canReadLogs(stack);
  const actions = (
    <span class="row">
      {!service && services.length > 1 && (
        <ServiceLinks names={services.map(nameOf)} tab="metrics" />
      )}
      {rangeSelect}
    </span>
  );
  return (
    <>
      <Notices tone="warning" messages={problems} />
      <Card title="Metrics" actions={actions}>
        <Loaded query={query}>
          {(history) => (
            <>
              <ChartGrid
                history={history}
                charts={charts}
                timeline={timeline}
                describe={describe}
                linkOf={hasLogs ? linkOf : undefined}
              />
              {history.intervals.length > 0 && <MarkLegend hasLogs={hasLogs} />}
            </>
          )}
        </Loaded>
      </Card>
      {timeline && (
        <Card title="Deploys, kills and alerts">
          <Timeline entries={timeline} logsOf={hasLogs ? logsOf : undefined} />
        </Card>
      )}
    </>
  );
}

function MarkLegend({ hasLogs }: { hasLogs: boolean }) {
  return (
    <p class="footnote legend">
      {MARKS.map(([shape, label, color]) => (
        <span key={label}>
          <span class="swatch" data-mark={shape} style={{ background: color }} />
          {label}
        </span>
      ))}
      {hasLogs && <span class="push-right">Click a spike to open its requests and logs.</span>}
    </p>
  );
}
