import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import type { BackupCoverage, ClusterVolume } from "@/generated";
import { plural } from "@/model/format";
import { isHostPath } from "@/model/objects";
import { Properties, Property } from "@/ui/Card";
import { Notice } from "@/ui/states";
import { Time } from "@/ui/text";

const POLL_INTERVAL_MS = 15_000;

/** Returns the cluster's backup policy and its gaps, once they are loaded. */
export function useBackupCoverage(): BackupCoverage | undefined {
  return useQuery((options) => api.alerts.getClusterStatus({}, options), [], {
    intervalMs: POLL_INTERVAL_MS,
  }).data?.backupCoverage;
}

/** Returns why the scheduled backups do not protect a volume. */
export function gapOf(volume: ClusterVolume, coverage?: BackupCoverage): string | undefined {
  const name = `${isHostPath(volume) ? "path" : "volume"} ${volume.name}`;
  const subjects = [name, `${name} on node ${volume.nodeName}`];
  return coverage?.gaps.find(({ subject }) => subjects.includes(subject))?.reason;
}

export function BackupSummary() {
  const coverage = useBackupCoverage();
  if (!coverage) return null;
  const { policy, covered, gaps, omittedGaps } = coverage;
  if (!policy) {
    return (
      <Notice tone="neutral">
        The cluster has no backup policy. To back up its state, local images and volumes, run{" "}
        <code>ctl backup policy set REPOSITORY</code>
      </Notice>
    );
  }
  return (
    <>
      <Properties>
        <Property name="Backup repository">{policy.repository?.location}</Property>
        <Property name="Backup schedule">
          <code>{policy.schedule}</code> ({policy.timeZone || "UTC"})
        </Property>
        <Property name="Last complete backup">
          <Time value={coverage.backedUpAt} />
        </Property>
        <Property name="Covered">
          Cluster state, local images and {plural(covered, "volume")}
        </Property>
      </Properties>
      {gaps.length > 0 && (
        <Notice tone="warning">
          Not covered by backups:
          <ul>
            {gaps.map(({ subject, reason }) => (
              <li key={subject}>
                {subject}: {reason}
              </li>
            ))}
            {omittedGaps > 0 && <li>{omittedGaps} more</li>}
          </ul>
        </Notice>
      )}
    </>
  );
}
