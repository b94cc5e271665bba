import { ArchiveIcon } from "lucide-preact";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import type { ClusterVolume, VolumeSnapshot, VolumeSnapshots } from "@/generated";
import { formatBytes, shortId } from "@/model/format";
import { volumeReference } from "@/model/objects";
import { DialogButton } from "@/ui/Dialog";
import { Empty, Loaded, Notices } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { Time } from "@/ui/text";
import { DoubtBadge } from "@/views/backups/DoubtBadge";
import { RestoreDialog, sourceOf } from "./RestoreDialog";

type Listing = Pick<VolumeSnapshots, "snapshots" | "instance" | "history" | "warnings">;

const NO_SNAPSHOTS: Listing = { snapshots: [], instance: "", history: "", warnings: [] };

function historyOf({ instance, history }: VolumeSnapshot, listing: Listing): string {
  if (!instance) return "Unknown";
  if (instance !== listing.instance) return `Cluster ${instance.slice(0, 8)}`;
  return history === listing.history ? "Current" : "Replaced";
}

function contentsOf({ dump, inconsistent }: VolumeSnapshot): string {
  if (dump) return "Dump";
  return inconsistent ? "Files (inconsistent)" : "Files";
}

function columnsOf(volume: ClusterVolume, listing: Listing): Column<VolumeSnapshot>[] {
  const columns: Column<VolumeSnapshot>[] = [
    { title: "Snapshot", cell: ({ id }) => <code>{shortId(id)}</code> },
    { title: "Created", cell: ({ createdAt }) => <Time value={createdAt} /> },
    { title: "Contents", cell: contentsOf },
    { title: "Node", cell: ({ node }) => node },
    {
      title: "Size",
      sortKey: ({ sizeBytes }) => Number(sizeBytes ?? -1),
      cell: ({ sizeBytes }) => (sizeBytes === undefined ? "Unknown" : formatBytes(sizeBytes)),
    },
    {
      title: "History",
      cell: (snapshot) =>
        snapshot.doubt ? <DoubtBadge doubt={snapshot.doubt} /> : historyOf(snapshot, listing),
    },
  ];
  if (listing.snapshots.some(({ repository }) => repository)) {
    columns.push({ title: "Repository", cell: ({ repository }) => repository?.location });
  }
  const restore = (snapshot: VolumeSnapshot) => (
    <DialogButton variant="quiet" dialog={<RestoreDialog volume={volume} snapshot={snapshot} />}>
      Restore
    </DialogButton>
  );
  return [...columns, { title: "Actions", kind: "actions", cell: restore }];
}

export function Snapshots({ volume }: { volume: ClusterVolume }) {
  const reference = volumeReference(volume);
  const latest = volume.backup?.snapshotId;
  const query = useQuery(
    async (options): Promise<Listing> => {
      try {
        return await api.control.listVolumeSnapshots(await sourceOf(volume), options);
      } catch (error) {
        // The first backup creates the repository, unless an earlier volume had the same name.
        if (latest) throw error;
        return NO_SNAPSHOTS;
      }
    },
    [reference],
    { version: `${latest} ${volume.copyId}` },
  );
  return (
    <Loaded query={query}>
      {(listing) => (
        <>
          <Notices tone="warning" messages={listing.warnings} />
          <Table
            rows={listing.snapshots.toReversed()}
            columns={columnsOf(volume, listing)}
            rowKey={({ id }) => id}
            empty={
              <Empty icon={ArchiveIcon} title="This cluster has not backed up the volume yet" />
            }
          />
        </>
      )}
    </Loaded>
  );
}
