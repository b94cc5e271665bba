import { Link } from "wouter-preact";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import type { BackupCoverage, ClusterVolume } from "@/generated";
import { isGapOf } from "@/model/protection";
import { Notice } from "@/ui/states";
import { Message } from "@/ui/text";

const POLL_INTERVAL_MS = 15_000;

/** Returns the cluster's backup policy and its gaps, once they are loaded. */
export function useBackupCoverage(): BackupCoverage | undefined {
  return useQuery((options) => api.alerts.getClusterStatus({}, options), [], {
    intervalMs: POLL_INTERVAL_MS,
  }).data?.backupCoverage;
}

/** Returns why the scheduled backups do not protect a volume. */
export function gapOf(volume: ClusterVolume, coverage?: BackupCoverage): string | undefined {
  return coverage?.gaps.find((gap) => isGapOf(gap, volume))?.reason;
}

export function BackupGaps({ coverage }: { coverage: BackupCoverage }) {
  const { policy, gaps, omittedGaps } = coverage;
  if (!policy) {
    return (
      <Notice tone="neutral">
        The cluster has no <Link href="/backups">backup policy</Link>.
      </Notice>
    );
  }
  if (gaps.length === 0) return null;
  return (
    <Notice tone="warning">
      Not covered by backups:
      <ul>
        {gaps.map(({ subject, reason }) => (
          <li key={subject}>
            {subject}: <Message text={reason} />
          </li>
        ))}
        {omittedGaps > 0 && <li>{omittedGaps} more</li>}
      </ul>
    </Notice>
  );
}
