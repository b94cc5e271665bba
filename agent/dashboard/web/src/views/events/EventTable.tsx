import { timestampMs } from "@bufbuild/protobuf/wkt";
import { ActivityIcon } from "lucide-preact";
import { useDebounced } from "@/api/hooks";
import type { HistoryEntry } from "@/generated";
import { formatNumber, shortenDigests, shortId, shortImage } from "@/model/format";
import { matchesQuery } from "@/model/objects";
import { Badge } from "@/ui/Badge";
import { Card } from "@/ui/Card";
import { Checkbox, SearchInput, useUrlState } from "@/ui/fields";
import { Empty, Loaded } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { useTimeRange } from "@/ui/TimeRange";
import { Message, Time } from "@/ui/text";
import { LEAD_TIME_MS, LogsButton } from "@/views/logs/LogsButton";
import { MAX_EVENTS, useEvents } from "./useEvents";

const SEARCH_DELAY_MS = 300;
const FAILURE_ACTIONS = ["raise", "fail", "oom", "health_status: unhealthy"];
const FAILURE_STATES = ["failed", "rejected", "down"];

function attribute({ attributes }: HistoryEntry, wanted: string): string {
  return attributes.find(({ name }) => name === wanted)?.value ?? "";
}

function isFailure(entry: HistoryEntry): boolean {
  return (
    FAILURE_ACTIONS.includes(entry.action) ||
    FAILURE_STATES.includes(attribute(entry, "state") || attribute(entry, "state.new")) ||
    // For a task, this attribute may hold the reason of a planned stop.
    (entry.kind !== "task" && attribute(entry, "error") !== "")
  );
}

/** Formats an event's attributes, and joins NAME.old and NAME.new into one change. */
function details({ attributes }: HistoryEntry): string {
  const values = new Map(attributes.map(({ name, value }) => [name, shortImage(value)]));
  const names = new Set(attributes.map(({ name }) => name.replace(/\.(old|new)$/, "")));
  const change = (name: string) =>
    `${values.get(`${name}.old`) ?? "none"} → ${values.get(`${name}.new`) ?? "none"}`;
  return [...names].map((name) => `${name}: ${values.get(name) ?? change(name)}`).join(" · ");
}

const COLUMNS: Column<HistoryEntry>[] = [
  {
    title: "Object",
    cell: ({ name, id }) =>
      name ? <span title={name}>{shortenDigests(name)}</span> : shortId(id) || null,
  },
  {
    title: "Event",
    cell: (entry) => {
      const label = `${entry.kind} ${entry.action}`;
      return isFailure(entry) ? <Badge tone="bad" label={label} /> : label;
    },
  },
  { title: "Time", cell: ({ time }) => <Time value={time} exact /> },
  {
    title: "User",
    cell: ({ author }) =>
      author && (
        <>
          {author.user}
          <small>{author.address}</small>
        </>
      ),
  },
  {
    title: "Details",
    kind: "text",
    cell: (entry) =>
      entry.attributes.length > 0 && (
        <small>
          <Message text={shortenDigests(details(entry))} />
        </small>
      ),
  },
  {
    title: "Actions",
    kind: "actions",
    cell: (entry) => {
      if (!entry.time || !isFailure(entry)) return null;
      const time = timestampMs(entry.time);
      return (
        <LogsButton
          service={attribute(entry, "service")}
          since={time - LEAD_TIME_MS}
          until={time}
        />
      );
    },
  },
];

function searchText(entry: HistoryEntry): string {
  const { name, kind, action, author } = entry;
  return [name, kind, action, author?.user, author?.address, details(entry)].join(" ");
}

/** Object names by kind, such as `{ service: ["shop_web"] }`. */
type Subjects = Record<string, string[]>;

function concerns(entry: HistoryEntry, subjects: Subjects): boolean {
  const [kind = "", subject = ""] = attribute(entry, "subject").split(" ");
  if (subjects[kind]?.includes(subject)) return true;
  return [{ name: entry.kind, value: entry.name }, ...entry.attributes].some(({ name, value }) =>
    subjects[name]?.includes(value),
  );
}

/** Lists the events that concern the objects in `about`, or all events. */
export function EventTable({ about }: { about?: Subjects }) {
  const [filterInput, setFilterInput] = useUrlState("filter");
  const filter = useDebounced(filterInput, SEARCH_DELAY_MS);
  const [failures, setFailures] = useUrlState("failures");
  const { bounds, controls } = useTimeRange("all");
  // Filtering precedes the limit, so that recent events cannot hide an older match.
  const include = (entry: HistoryEntry) =>
    (!about || concerns(entry, about)) &&
    (!failures || isFailure(entry)) &&
    (!filter || matchesQuery(searchText(entry), filter));
  const query = useEvents(include, JSON.stringify([about, failures, filter]), bounds);
  return (
    <Card>
      <div class="toolbar">
        <SearchInput label="Filter" value={filterInput} onChange={setFilterInput} />
        {controls}
        <Checkbox
          label="Only failures"
          checked={failures !== ""}
          onChange={() => setFailures(failures ? "" : "only")}
        />
      </div>
      <Loaded query={query}>
        {(entries) => (
          <Table
            rows={entries}
            columns={COLUMNS}
            rowKey={({ number }) => String(number)}
            empty={<Empty icon={ActivityIcon} title="No matching events" />}
          />
        )}
      </Loaded>
      <p class="footnote">
        {query.data?.length === MAX_EVENTS &&
          `These are the newest ${formatNumber(MAX_EVENTS)} matches. Select a time range to see older events. `}
        Failures are kept for up to seven days, and routine task events for an hour.
      </p>
    </Card>
  );
}
