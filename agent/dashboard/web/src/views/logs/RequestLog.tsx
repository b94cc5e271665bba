import { GlobeIcon } from "lucide-preact";
import { useMemo } from "preact/hooks";
import { Link } from "wouter-preact";
import type { StackMarker } from "@/generated";
import { formatLatency, formatTime, plural, shortId } from "@/model/format";
import { paths } from "@/model/paths";
import { type LoggedRequest, parseRequests, SLOWER_THAN_CHOICES } from "@/model/requests";
import { cluster } from "@/state/cluster";
import { Badge } from "@/ui/Badge";
import { Card } from "@/ui/Card";
import { Select, useUrlState } from "@/ui/fields";
import { Empty, Loaded, Loading } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { Message } from "@/ui/text";
import { MarkerSummary, useMarkers } from "@/views/stacks/markers";
import { type LogQuery, useLogs } from "./query";
import { ReadProgress } from "./ReadProgress";

/** Leaves room for the output below the table. */
const PAGE_SIZE = 10;
const MAX_NOTICES = 5;
const STATUS_CLASSES = ["5xx", "4xx", "3xx", "2xx"];
const KEPT_REQUESTS =
  "Only 5xx responses and requests slower than a second are recorded, unless the route has " +
  "`access_log`.";

function taskCell({ service, slot, taskId }: LoggedRequest) {
  if (!taskId) return <small>No task of {service}</small>;
  const name = `${service}.${slot || shortId(taskId)}`;
  return (
    <>
      {cluster.tasks.get(taskId) ? <Link href={paths.task(taskId)}>{name}</Link> : name}
      <small>{shortId(taskId)}</small>
    </>
  );
}

function revisionCell({ stackRevision, serviceRevision }: LoggedRequest, markers: StackMarker[]) {
  if (!stackRevision) return serviceRevision ? `Service revision ${serviceRevision}` : null;
  const marker = markers.find(
    ({ manual, revision }) => !manual && Number(revision) === stackRevision,
  );
  return (
    <>
      #{stackRevision} {marker && <MarkerSummary marker={marker} />}
    </>
  );
}

/** Links to a search for the ID, which also finds the lines in which the application logs it. */
function idCell({ id }: LoggedRequest) {
  const parameters = new URLSearchParams(location.search);
  parameters.set("search", id);
  parameters.delete("regex");
  return (
    <Link href={`?${parameters}`} title={id}>
      <code>{shortId(id)}</code>
    </Link>
  );
}

function columnsFor(markers: StackMarker[]): Column<LoggedRequest>[] {
  return [
    {
      title: "Request",
      kind: "text",
      cell: ({ method, url, error }) => (
        <>
          {`${method} ${url}`}
          {error && <small>{error}</small>}
        </>
      ),
    },
    {
      title: "Status",
      cell: ({ status }) => <Badge tone={status < 500 ? "neutral" : "bad"} label={`${status}`} />,
    },
    {
      title: "Duration",
      kind: "number",
      cell: ({ latencyMs }) => formatLatency(latencyMs / 1000),
      sortKey: ({ latencyMs }) => latencyMs,
    },
    { title: "Time", cell: ({ time }) => formatTime(time), sortKey: ({ time }) => time },
    { title: "Task", cell: taskCell },
    {
      title: "Revision",
      kind: "text",
      cell: (request) => revisionCell(request, markers),
      sortKey: ({ stackRevision, serviceRevision }) => stackRevision || serviceRevision,
    },
    { title: "Request ID", kind: "number", cell: idCell },
  ];
}

/** Lists the recorded requests of a service or stack that `selection` matches. */
export function RequestLog({ stack, selection }: { stack: string; selection: LogQuery }) {
  const [status, setStatus] = useUrlState("status");
  const [slower, setSlower] = useUrlState("slower");
  const query = { ...selection, requests: { status, slowerThanMs: Number(slower) * 1000 } };
  const result = useLogs(query);
  const markers = useMarkers(stack).data ?? [];
  const { requests, unrecorded, notices } = useMemo(
    () => parseRequests(result.data?.lines ?? []),
    [result.data],
  );

  const filters = (
    <span class="row">
      <Select label="Status" value={status} onChange={setStatus}>
        <option value="">Any status</option>
        {STATUS_CLASSES.map((name) => (
          <option key={name}>{name}</option>
        ))}
      </Select>
      <Select label="Duration" value={slower} onChange={setSlower}>
        <option value="">Any duration</option>
        {SLOWER_THAN_CHOICES.map((seconds) => (
          <option key={seconds} value={seconds}>
            Slower than {formatLatency(seconds)}
          </option>
        ))}
      </Select>
    </span>
  );
  const empty = (
    <Empty icon={GlobeIcon} title="No matching requests">
      {KEPT_REQUESTS}
    </Empty>
  );
  return (
    <Card title="Requests" actions={filters}>
      <Loaded query={result}>
        {(data) => (
          <>
            <Table
              rows={requests}
              columns={columnsFor(markers)}
              rowKey={({ id, time }) => `${id} ${time}`}
              pageSize={PAGE_SIZE}
              empty={data.isComplete ? empty : <Loading />}
            />
            {notices.slice(0, MAX_NOTICES).map((notice) => (
              <p key={notice} class="footnote">
                {notice}
              </p>
            ))}
            <p class="footnote">
              {data.dropped > 0 && "Newest "}
              {plural(requests.length, "request")}
              {unrecorded > 0 &&
                ` · ${plural(unrecorded, "request")} over the rate limit not recorded`}
              {" · "}
              <ReadProgress query={query} result={data} />
            </p>
            {requests.length > 0 && status !== "5xx" && Number(slower) < 1 && (
              <p class="footnote">
                <Message text={KEPT_REQUESTS} />
              </p>
            )}
          </>
        )}
      </Loaded>
    </Card>
  );
}
