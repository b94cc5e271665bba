import { timestampMs } from "@bufbuild/protobuf/wkt";
import { ActivityIcon } from "lucide-preact";
import type { HistoryEntry } from "@/generated";
import { formatTime, shortId, shortImage } from "@/model/format";
import { Card } from "@/ui/Card";
import { Empty, Loaded } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { useEvents } from "./useEvents";

/** Formats an event's attributes, and joins NAME.old and NAME.new into one change. */
function details({ attributes }: HistoryEntry): string {
  const values = new Map(attributes.map(({ name, value }) => [name, shortImage(value)]));
  const names = new Set(attributes.map(({ name }) => name.replace(/\.(old|new)$/, "")));
  const change = (name: string) =>
    `${values.get(`${name}.old`) ?? "none"} → ${values.get(`${name}.new`) ?? "none"}`;
  return [...names].map((name) => `${name}: ${values.get(name) ?? change(name)}`).join(" · ");
}

const COLUMNS: Column<HistoryEntry>[] = [
  { title: "Object", cell: ({ name, id }) => name || shortId(id) },
  { title: "Event", cell: ({ kind, action }) => `${kind} ${action}` },
  { title: "Time", cell: ({ time }) => time && <time>{formatTime(timestampMs(time))}</time> },
  { title: "User", cell: ({ author }) => author?.user || null },
  { title: "Address", cell: ({ author }) => author?.address || null },
  {
    title: "Details",
    kind: "text",
    cell: (entry) => entry.attributes.length > 0 && <small>{details(entry)}</small>,
  },
];

function searchText(entry: HistoryEntry): string {
  const { name, kind, action, author } = entry;
  return [name, kind, action, author?.user, author?.address, details(entry)].join(" ");
}

/** Object names by kind, such as `{ service: ["shop_web"] }`. */
type Subjects = Record<string, string[]>;

function concerns(entry: HistoryEntry, subjects: Subjects): boolean {
  return [{ name: entry.kind, value: entry.name }, ...entry.attributes].some(({ name, value }) =>
    subjects[name]?.includes(value),
  );
}

/** Lists the events that concern the objects in `about`, or all events. */
export function EventTable({ about }: { about?: Subjects }) {
  const query = useEvents((entry) => !about || concerns(entry, about), JSON.stringify(about));
  return (
    <Card>
      <Loaded query={query}>
        {(entries) => (
          <Table
            rows={entries}
            columns={COLUMNS}
            rowKey={({ number }) => String(number)}
            searchText={searchText}
            empty={<Empty icon={ActivityIcon} title="No recent events" />}
          />
        )}
      </Loaded>
    </Card>
  );
}
