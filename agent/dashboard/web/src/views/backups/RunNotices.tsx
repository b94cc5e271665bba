import { Link } from "wouter-preact";
import { type BackupRun, BackupRunPhase } from "@/generated";
import { capitalize } from "@/model/format";
import { paths } from "@/model/paths";
import { cluster } from "@/state/cluster";
import { Notice } from "@/ui/states";
import { Message, Time } from "@/ui/text";
import { OperationProgress } from "@/views/operations/Operations";

/** Shows the backups that are in progress, and those that have failed and were not repeated. */
export function RunNotices({ runs }: { runs: BackupRun[] }) {
  return runs.map((run) => {
    const subject = run.stack || "the cluster";
    return run.phase === BackupRunPhase.FAILED ? (
      <Notice key={run.id} tone="bad" title={`The last backup of ${subject} failed`}>
        <Failure run={run} />
      </Notice>
    ) : (
      <Notice key={run.id} tone="busy" title={`A backup of ${subject} is running`}>
        <OperationProgress id={run.id} />
      </Notice>
    );
  });
}

function Failure({ run: { error, endedAt, volumes } }: { run: BackupRun }) {
  return (
    <>
      <p>
        <Message text={capitalize(error)} /> (<Time value={endedAt} />)
      </p>
      {volumes.map(({ volumeId, name }) => {
        const reason = cluster.volumes.get(volumeId)?.backup?.error;
        return (
          reason && (
            <p key={volumeId}>
              <Link href={paths.volume(volumeId)}>{name}</Link>: <Message text={reason} />
            </p>
          )
        );
      })}
    </>
  );
}
