import { create } from "@bufbuild/protobuf";
import { Link } from "wouter-preact";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { type BackupCoverage, type BackupGap, ClusterVolumeSchema } from "@/generated";
import { capitalize } from "@/model/format";
import { paths } from "@/model/paths";
import { Badge } from "@/ui/Badge";
import { Card } from "@/ui/Card";
import { Notice } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { Message } from "@/ui/text";
import { VolumeBackupButton } from "@/views/source/forms";

/** Returns the leader's account of the backups, once it is loaded. */
export function useBackupStatus() {
  return useQuery((options) => api.alerts.getClusterStatus({}, options), [], { live: true }).data;
}

/** Returns the cluster's backup policy and its gaps, once they are loaded. */
export function useBackupCoverage(): BackupCoverage | undefined {
  return useBackupStatus()?.backupCoverage;
}

/** Offers the backup settings of a mount that has no record, and therefore no page. */
function MountSettings({ gap: { volume: name, service } }: { gap: BackupGap }) {
  const volume = create(ClusterVolumeSchema, { name, source: name, users: [{ service }] });
  return <VolumeBackupButton volume={volume} />;
}

const COLUMNS: Column<BackupGap>[] = [
  {
    title: "Data",
    kind: "text",
    cell: ({ subject, volumeId }) =>
      volumeId ? (
        <Link href={paths.volume(volumeId)}>{capitalize(subject)}</Link>
      ) : (
        capitalize(subject)
      ),
  },
  {
    title: "Status",
    cell: ({ deliberate }) =>
      deliberate ? (
        <Badge tone="neutral" label="Excluded" />
      ) : (
        <Badge tone="warning" label="Unprotected" />
      ),
  },
  { title: "Reason", kind: "text", cell: ({ reason }) => <Message text={capitalize(reason)} /> },
  { title: "Actions", kind: "actions", cell: (gap) => gap.service && <MountSettings gap={gap} /> },
];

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
    <Card title="Not covered by backups">
      <Table rows={gaps} columns={COLUMNS} rowKey={({ subject }) => subject} />
      {omittedGaps > 0 && <p class="footnote">{omittedGaps} more are not listed.</p>}
    </Card>
  );
}
