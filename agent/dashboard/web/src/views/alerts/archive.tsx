// The alerts and job results of the last seven days.

import { type Timestamp, timestampMs } from "@bufbuild/protobuf/wkt";
import { HistoryIcon } from "lucide-preact";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { type Alert, type JobRun, JobRunState } from "@/generated";
import { capitalize, plural, sentenceCase } from "@/model/format";
import { alertStatus, type Tone } from "@/state/status";
import { Badge } from "@/ui/Badge";
import { Card } from "@/ui/Card";
import { Empty, Loaded } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { Time } from "@/ui/text";

const POLLING = { intervalMs: 10_000 };

const TONES: Partial<Record<JobRunState, Tone>> = {
  [JobRunState.RUNNING]: "busy",
  [JobRunState.SUCCEEDED]: "good",
  [JobRunState.FAILED]: "bad",
};

function duration(start?: Timestamp, end?: Timestamp): string {
  if (!start || !end) return "";
  const seconds = Math.max(0, Math.round((timestampMs(end) - timestampMs(start)) / 1000));
  if (seconds < 120) return plural(seconds, "second");
  return seconds < 7200
    ? plural(Math.round(seconds / 60), "minute")
    : plural(Math.round(seconds / 3600), "hour");
}

function Omitted({ count, command }: { count?: bigint; command: string }) {
  return count ? (
    <small>
      {String(count)} more in <code>{command}</code>
    </small>
  ) : null;
}

const ALERT_COLUMNS: Column<Alert>[] = [
  { title: "Alert", cell: (alert) => <Badge {...alertStatus(alert)} /> },
  {
    title: "Problem",
    kind: "text",
    cell: ({ summary, detail }) => (
      <>
        {capitalize(summary)}
        {detail && <small>{detail}</small>}
      </>
    ),
  },
  { title: "Started", cell: ({ meta }) => <Time value={meta?.createdAt} /> },
  { title: "Duration", cell: ({ meta, resolvedAt }) => duration(meta?.createdAt, resolvedAt) },
];

export function PastAlerts() {
  const query = useQuery((options) => api.alerts.listAlerts({}, options), [], POLLING);
  const empty = (
    <Empty icon={HistoryIcon} title="No past alerts">
      Resolved alerts are kept for seven days.
    </Empty>
  );
  return (
    <Card
      title="Past alerts"
      actions={<Omitted count={query.data?.omitted} command="ctl alerts" />}
    >
      <Loaded query={query}>
        {({ alerts }) => (
          <Table
            rows={alerts.filter(({ resolvedAt }) => resolvedAt)}
            columns={ALERT_COLUMNS}
            rowKey={({ id }) => id}
            searchText={({ summary }) => summary}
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
  { title: "Started", cell: ({ startedAt }) => <Time value={startedAt} /> },
  { title: "Duration", cell: ({ startedAt, endedAt }) => duration(startedAt, endedAt) },
];

/** Lists the runs of the named job, or else the failed runs of all jobs. */
export function JobRuns({ name }: { name?: string }) {
  const query = useQuery(
    (options) => api.alerts.listJobRuns({ filter: { name }, failed: !name }, options),
    [name],
    POLLING,
  );
  const title = name ? "Runs" : "Failed job runs";
  const empty = (
    <Empty icon={HistoryIcon} title={`No ${title.toLowerCase()}`}>
      The results of jobs are kept for seven days.
    </Empty>
  );
  return (
    <Card
      title={title}
      actions={<Omitted count={query.data?.omitted} command="ctl service runs" />}
    >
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
