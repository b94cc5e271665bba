// Past alerts and the results of jobs.

import { type Timestamp, timestampMs } from "@bufbuild/protobuf/wkt";
import { HistoryIcon } from "lucide-preact";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { type Alert, type JobRun, JobRunState } from "@/generated";
import { capitalize, plural, sentenceCase } from "@/model/format";
import { alertStatus, type Tone } from "@/state/status";
import { Badge } from "@/ui/Badge";
import { LinkButton } from "@/ui/Button";
import { Card } from "@/ui/Card";
import { Empty, Loaded } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { rangeQuery, type TimeBounds, toTimestamps, useTimeRange } from "@/ui/TimeRange";
import { Message, Time } from "@/ui/text";
import { LEAD_TIME_MS, LogsButton } from "@/views/logs/LogsButton";

const TONES: Partial<Record<JobRunState, Tone>> = {
  [JobRunState.RUNNING]: "busy",
  [JobRunState.SUCCEEDED]: "good",
  [JobRunState.FAILED]: "bad",
};

const timeOrNow = (time?: Timestamp) => (time ? timestampMs(time) : Date.now());
const elapsedMs = (start?: Timestamp, end?: Timestamp) => timeOrNow(end) - timeOrNow(start);

function duration(start?: Timestamp, end?: Timestamp): string {
  if (!end) return "Ongoing";
  const seconds = Math.max(0, Math.round(elapsedMs(start, end) / 1000));
  if (seconds < 120) return plural(seconds, "second");
  return seconds < 7200
    ? plural(Math.round(seconds / 60), "minute")
    : plural(Math.round(seconds / 3600), "hour");
}

function Omitted({ count }: { count?: bigint }) {
  return count ? <small>Select a time range to see {String(count)} more</small> : null;
}

/** Links to the logs and events that led up to an alert. */
function Evidence({ alert: { meta, subject, resolvedAt } }: { alert: Alert }) {
  const raised = timeOrNow(meta?.createdAt);
  const since = raised - LEAD_TIME_MS;
  const service = subject?.kind === "service" ? subject.name : undefined;
  return (
    <>
      <LogsButton service={service} stack={subject?.stack} since={since} until={raised} />
      <LinkButton
        variant="quiet"
        href={`/events${rangeQuery(since, timeOrNow(resolvedAt ?? meta?.createdAt))}`}
      >
        Events
      </LinkButton>
    </>
  );
}

const ALERT_COLUMNS: Column<Alert>[] = [
  { title: "Alert", cell: (alert) => <Badge {...alertStatus(alert)} /> },
  {
    title: "Problem",
    kind: "text",
    cell: ({ summary, detail }) => (
      <>
        <Message text={capitalize(summary)} />
        {detail && <small>{detail}</small>}
      </>
    ),
  },
  { title: "Started", cell: ({ meta }) => <Time value={meta?.createdAt} exact /> },
  {
    title: "Duration",
    cell: ({ meta, resolvedAt }) => duration(meta?.createdAt, resolvedAt),
    sortKey: ({ meta, resolvedAt }) => elapsedMs(meta?.createdAt, resolvedAt),
  },
  { title: "Actions", kind: "actions", cell: (alert) => <Evidence alert={alert} /> },
];

export function AlertHistory() {
  const { bounds, controls } = useTimeRange("all");
  return (
    <>
      <div class="row">{controls}</div>
      <PastAlerts bounds={bounds} />
      <RunTable bounds={bounds} />
    </>
  );
}

export function JobRuns({ name }: { name: string }) {
  const { bounds, controls } = useTimeRange("all");
  return (
    <>
      <div class="row">{controls}</div>
      <RunTable name={name} bounds={bounds} />
    </>
  );
}

function PastAlerts({ bounds }: { bounds: TimeBounds }) {
  const query = useQuery(
    (options) => api.alerts.listAlerts({ filter: toTimestamps(bounds) }, options),
    [bounds.since, bounds.until],
    { live: true },
  );
  const empty = (
    <Empty icon={HistoryIcon} title="No alerts in this period">
      Resolved alerts are kept for 30 days.
    </Empty>
  );
  return (
    <Card title="Alerts" actions={<Omitted count={query.data?.omitted} />}>
      <Loaded query={query}>
        {({ alerts }) => (
          <Table
            rows={alerts}
            columns={ALERT_COLUMNS}
            rowKey={({ id }) => id}
            searchText={(alert) => `${alertStatus(alert).label} ${alert.summary} ${alert.detail}`}
            empty={empty}
          />
        )}
      </Loaded>
    </Card>
  );
}

const RUN_COLUMNS: Column<JobRun>[] = [
  { title: "Run", cell: ({ serviceName, number }) => `${serviceName} #${number}` },
  {
    title: "Result",
    kind: "text",
    cell: ({ state, error }) => (
      <>
        <Badge tone={TONES[state] ?? "neutral"} label={sentenceCase(JobRunState[state])} />
        {error && <small>{error}</small>}
      </>
    ),
  },
  { title: "Started", cell: ({ startedAt }) => <Time value={startedAt} exact /> },
  {
    title: "Duration",
    cell: ({ startedAt, endedAt }) => duration(startedAt, endedAt),
    sortKey: ({ startedAt, endedAt }) => elapsedMs(startedAt, endedAt),
  },
  {
    title: "Actions",
    kind: "actions",
    cell: ({ serviceName, stack, startedAt, endedAt }) => (
      <LogsButton
        service={serviceName}
        stack={stack}
        since={timeOrNow(startedAt)}
        until={timeOrNow(endedAt)}
      />
    ),
  },
];

/** Lists the runs of the named job, or else the failed runs of all jobs. */
function RunTable({ name, bounds }: { name?: string; bounds: TimeBounds }) {
  const query = useQuery(
    (options) =>
      api.alerts.listJobRuns({ filter: { name, ...toTimestamps(bounds) }, failed: !name }, options),
    [name, bounds.since, bounds.until],
    { live: true },
  );
  const title = name ? "Runs" : "Failed job runs";
  const empty = (
    <Empty icon={HistoryIcon} title={`No ${title.toLowerCase()}`}>
      The results of jobs are kept for seven days.
    </Empty>
  );
  return (
    <Card title={title} actions={<Omitted count={query.data?.omitted} />}>
      <Loaded query={query}>
        {({ runs }) => (
          <Table
            rows={runs}
            columns={RUN_COLUMNS}
            rowKey={({ serviceId, number }) => `${serviceId}.${number}`}
            searchText={(run) => `${run.serviceName} ${JobRunState[run.state]} ${run.error}`}
            empty={empty}
          />
        )}
      </Loaded>
    </Card>
  );
}
