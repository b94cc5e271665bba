import { HistoryIcon } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { capitalize, formatTime, plural } from "@/model/format";
import type { Period } from "@/model/intervals";
import type { TimelineEntry } from "@/model/timeline";
import { alertStatus, type Status } from "@/state/status";
import { Badge } from "@/ui/Badge";
import { LinkButton } from "@/ui/Button";
import { Empty } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { LEAD_TIME_MS } from "@/views/logs/LogsButton";
import { MarkerSummary } from "@/views/stacks/markers";

function statusOf(entry: TimelineEntry): Status {
  if (entry.kind === "alert") {
    const { tone, label } = alertStatus(entry.alert);
    return { tone, label: `Alert: ${label.toLowerCase()}` };
  }
  if (entry.kind === "kills") return { tone: "bad", label: plural(entry.count, "OOM kill") };
  const { manual, revision } = entry.marker;
  return manual
    ? { tone: "neutral", label: "Manual change" }
    : { tone: "good", label: `Deploy #${revision}` };
}

function details(entry: TimelineEntry): ComponentChildren {
  switch (entry.kind) {
    case "change": {
      const { commit, description, origin } = entry.marker;
      return (
        <>
          <MarkerSummary marker={entry.marker} />
          <small>{commit ? `${origin}: ${description}` : origin}</small>
        </>
      );
    }
    case "alert":
      return (
        <>
          {capitalize(entry.alert.summary)}
          <small>{entry.alert.resolvedAt ? `until ${formatTime(entry.end)}` : "ongoing"}</small>
        </>
      );
    case "kills":
      return (
        <>
          {entry.deploy && (
            <>
              After deploy #{String(entry.deploy.revision)}: <MarkerSummary marker={entry.deploy} />
            </>
          )}
          <small>until {formatTime(entry.end)}</small>
        </>
      );
  }
}

/** Returns the period whose logs explain an entry. */
function evidenceOf({ kind, start, end }: TimelineEntry): Period {
  if (kind === "kills") return { start, end };
  return kind === "alert"
    ? { start: start - LEAD_TIME_MS, end: start }
    : { start, end: start + LEAD_TIME_MS };
}

interface TimelineProps {
  entries: readonly TimelineEntry[];
  /** Returns the page with the logs of a period, if the user may read them. */
  logsOf?: (period: Period) => string;
}

/** Lists what the charts mark. */
export function Timeline({ entries, logsOf }: TimelineProps) {
  const columns: Column<TimelineEntry>[] = [
    { title: "Event", cell: (entry) => <Badge {...statusOf(entry)} /> },
    { title: "Details", kind: "text", cell: details },
    { title: "Time", cell: ({ start }) => formatTime(start), sortKey: ({ start }) => start },
    {
      title: "Actions",
      kind: "actions",
      cell: (entry) =>
        logsOf && (
          <LinkButton variant="quiet" href={logsOf(evidenceOf(entry))}>
            Logs
          </LinkButton>
        ),
    },
  ];
  return (
    <Table
      rows={entries}
      columns={columns}
      rowKey={(entry) => String(entries.indexOf(entry))}
      empty={<Empty icon={HistoryIcon} title="Nothing happened in this period" />}
    />
  );
}
