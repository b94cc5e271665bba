import { CircleCheckIcon, InfoIcon, TriangleAlertIcon } from "lucide-preact";
import { Link } from "wouter-preact";
import type { Query } from "@/api/hooks";
import type { GetClusterStatusResponse } from "@/generated";
import { capitalize, plural } from "@/model/format";
import { pageOf } from "@/model/protection";
import { Card } from "@/ui/Card";
import { Loaded } from "@/ui/states";
import { Message, Time } from "@/ui/text";

/** Shows what `ctl status` reports besides alerts: what is unprotected, and the managers' notes. */
export function Protection({ report }: { report: Query<GetClusterStatusResponse> }) {
  return (
    <Card title="Protection">
      <Loaded query={report}>{(status) => <Findings status={status} />}</Loaded>
    </Card>
  );
}

function Findings({ status }: { status: GetClusterStatusResponse }) {
  const { findings, backupCoverage, silences, notes, remedies } = status;
  return (
    <ul class="list">
      {findings.map((finding) => (
        <li key={finding.summary + finding.volumeId} data-tone="warning">
          <TriangleAlertIcon role="img" aria-label="Warning" />
          <div>
            <Link href={pageOf(finding)}>{capitalize(finding.summary)}</Link>
            <p class="muted">
              <Message text={capitalize(finding.detail)} remedies={remedies} shared />
            </p>
          </div>
        </li>
      ))}
      {backupCoverage?.backedUpAt && (
        <li class="muted" data-tone="good">
          <CircleCheckIcon />
          <div>
            Last complete backup: <Time value={backupCoverage.backedUpAt} />
          </div>
        </li>
      )}
      {silences.length > 0 && (
        <li data-tone="neutral">
          <InfoIcon />
          <Link href="/alerts">{plural(silences.length, "silence")} in effect</Link>
        </li>
      )}
      {notes.map((note) => (
        <li key={note} data-tone="neutral">
          <InfoIcon />
          <div>
            <Message text={capitalize(note)} remedies={remedies} shared />
          </div>
        </li>
      ))}
    </ul>
  );
}
