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
import { Empty } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { NodeLink, ServiceLinks, Time } from "@/ui/text";
import { BackupSummary } from "./BackupCoverage";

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

const MIRROR_COLUMN: Column<ClusterVolume> = {
  title: "Mirror",
  cell: ({ mirrorStatus }) => mirrorStatus && <Badge {...protectionStatus(mirrorStatus)} />,
};

export function VolumesPage() {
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
          columns={hasMirror ? COLUMNS.toSpliced(2, 0, MIRROR_COLUMN) : COLUMNS}
          rowKey={({ id }) => id}
          searchText={({ name, nodeName }) => `${name} ${nodeName}`}
          empty={empty}
        />
      </Card>
      <BackupSummary />
    </Page>
  );
}
