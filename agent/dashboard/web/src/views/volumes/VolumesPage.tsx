import { DatabaseIcon } from "lucide-preact";
import { Link } from "wouter-preact";
import type { ClusterVolume } from "@/generated";
import { volumeUsers } from "@/model/objects";
import { paths } from "@/model/paths";
import { cluster } from "@/state/cluster";
import { protectionStatus, volumeStatus } from "@/state/status";
import { Badge } from "@/ui/Badge";
import { Card } from "@/ui/Card";
import { Page } from "@/ui/Page";
import { Empty, MissingNodes } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { NodeLink, ServiceLinks, Time } from "@/ui/text";
import { BackupGaps, useBackupCoverage } from "./BackupCoverage";
import { CopyTable, keyOf, sizeColumn, useCopies } from "./copies";
import { LastVerification } from "./verification";

const COLUMNS: Column<ClusterVolume>[] = [
  {
    title: "Name",
    kind: "text",
    cell: ({ id, name }) => <Link href={paths.volume(id)}>{name}</Link>,
  },
  { title: "Status", cell: (volume) => <Badge {...volumeStatus(volume)} /> },
  { title: "Node", cell: ({ nodeId }) => <NodeLink id={nodeId} /> },
  { title: "Used by", cell: (volume) => <ServiceLinks names={volumeUsers(volume)} /> },
  { title: "Last backup", cell: ({ backup }) => <Time value={backup?.succeededAt} /> },
];

const MIRROR_COLUMNS: Column<ClusterVolume>[] = [
  {
    title: "Mirror",
    cell: ({ mirrorStatus }) => mirrorStatus && <Badge {...protectionStatus(mirrorStatus)} />,
  },
  { title: "Verified", cell: (volume) => volume.mirror && <LastVerification volume={volume} /> },
];

export function VolumesPage() {
  const coverage = useBackupCoverage();
  const { copies, nodeErrors, sizeOf } = useCopies(["*"]);
  const current = new Set(cluster.volumes.list.map(keyOf));
  const standbys = new Set(
    cluster.volumes.list.map(({ name, mirror }) =>
      keyOf({ name, nodeId: mirror?.standby?.nodeId ?? "" }),
    ),
  );
  const others = copies.filter(
    (copy) => copy.stale || !(current.has(keyOf(copy)) || standbys.has(keyOf(copy))),
  );
  const columns = COLUMNS.toSpliced(3, 0, sizeColumn(sizeOf));
  const hasMirror = cluster.volumes.list.some(({ mirrorStatus }) => mirrorStatus);
  const empty = (
    <Empty icon={DatabaseIcon} title="No volumes yet">
      A volume appears here when a service mounts it.
    </Empty>
  );
  return (
    <Page
      title="Volumes"
      description="The named volumes and host paths that hold the data of services."
    >
      <Card>
        <Table
          rows={cluster.volumes.list}
          columns={hasMirror ? columns.toSpliced(2, 0, ...MIRROR_COLUMNS) : columns}
          rowKey={({ id }) => id}
          searchText={({ name, nodeName }) => `${name} ${nodeName}`}
          empty={empty}
        />
        <MissingNodes errors={nodeErrors} />
      </Card>
      {others.length > 0 && (
        <Card title="Stale copies and other volumes">
          <CopyTable copies={others} sizeOf={sizeOf} />
        </Card>
      )}
      {coverage && <BackupGaps coverage={coverage} />}
    </Page>
  );
}
