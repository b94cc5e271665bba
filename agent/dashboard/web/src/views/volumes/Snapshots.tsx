import { ArchiveIcon } from "lucide-preact";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import type { ClusterVolume, VolumeSnapshot } from "@/generated";
import { shortId } from "@/model/format";
import { volumeReference } from "@/model/objects";
import { Empty, Loaded } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { Time } from "@/ui/text";

const COLUMNS: Column<VolumeSnapshot>[] = [
  { title: "Snapshot", cell: ({ id }) => <code>{shortId(id)}</code> },
  { title: "Created", cell: ({ createdAt }) => <Time value={createdAt} /> },
  { title: "Contents", cell: ({ dump }) => (dump ? "Dump" : "Files") },
  { title: "Node", cell: ({ node }) => node },
];

export function Snapshots({ volume }: { volume: ClusterVolume }) {
  const reference = volumeReference(volume);
  const latest = volume.backup?.snapshotId;
  // The first backup creates the repository.
  const query = useQuery(
    async (options) =>
      latest
        ? (await api.control.listVolumeSnapshots({ volume: reference }, options)).snapshots
        : [],
    [reference],
    { version: latest },
  );
  return (
    <Loaded query={query}>
      {(snapshots) => (
        <>
          <Table
            rows={snapshots.toReversed()}
            columns={COLUMNS}
            rowKey={({ id }) => id}
            empty={
              <Empty icon={ArchiveIcon} title="This cluster has not backed up the volume yet" />
            }
          />
          {snapshots.length > 0 && (
            <p class="footnote">
              To restore a snapshot, run <code>ctl volume restore {reference} SNAPSHOT</code>
            </p>
          )}
        </>
      )}
    </Loaded>
  );
}
