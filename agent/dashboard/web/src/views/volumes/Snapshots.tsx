import { ArchiveIcon } from "lucide-preact";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import type { ClusterVolume, VolumeSnapshot, VolumeSnapshots } from "@/generated";
import { formatBytes, shortId } from "@/model/format";
import { volumeReference } from "@/model/objects";
import { Empty, Loaded, Notices } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { Time } from "@/ui/text";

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

function columnsOf(listing: Listing): Column<VolumeSnapshot>[] {
  const columns: Column<VolumeSnapshot>[] = [
    { title: "Snapshot", cell: ({ id }) => <code>{shortId(id)}</code> },
    { title: "Created", cell: ({ createdAt }) => <Time value={createdAt} /> },
    { title: "Contents", cell: contentsOf },
    { title: "Node", cell: ({ node }) => node },
    {
      title: "Size",
      cell: ({ sizeBytes }) => (sizeBytes === undefined ? "Unknown" : formatBytes(sizeBytes)),
    },
    { title: "History", cell: (snapshot) => historyOf(snapshot, listing) },
  ];
  if (listing.snapshots.some(({ repository }) => repository)) {
    columns.push({ title: "Repository", cell: ({ repository }) => repository?.location });
  }
  return columns;
}

export function Snapshots({ volume }: { volume: ClusterVolume }) {
  const reference = volumeReference(volume);
  const latest = volume.backup?.snapshotId;
  // The first backup creates the repository.
  const query = useQuery(
    async (options): Promise<Listing> =>
      latest ? await api.control.listVolumeSnapshots({ volume: reference }, options) : NO_SNAPSHOTS,
    [reference],
    { version: latest },
  );
  return (
    <Loaded query={query}>
      {(listing) => (
        <>
          <Notices tone="warning" messages={listing.warnings} />
          <Table
            rows={listing.snapshots.toReversed()}
            columns={columnsOf(listing)}
            rowKey={({ id }) => id}
            empty={
              <Empty icon={ArchiveIcon} title="This cluster has not backed up the volume yet" />
            }
          />
          {listing.snapshots.length > 0 && (
            <p class="footnote">
              To restore a snapshot, run <code>ctl volume restore {reference} SNAPSHOT</code>
            </p>
          )}
        </>
      )}
    </Loaded>
  );
}
