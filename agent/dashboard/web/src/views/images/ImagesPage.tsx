import { PackageIcon, Trash2Icon } from "lucide-preact";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import type { ImageSummary } from "@/generated";
import { formatBytes, plural, shortId, shortImage } from "@/model/format";
import { sortedBy } from "@/model/objects";
import { isAdmin } from "@/state/user";
import { Card } from "@/ui/Card";
import { DialogButton } from "@/ui/Dialog";
import { Page } from "@/ui/Page";
import { Empty, Loaded, MissingNodes } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { Time } from "@/ui/text";
import { usageInterval } from "@/views/usage/polling";
import { ImageUpdates } from "./ImageUpdates";
import { PruneDialog } from "./PruneDialog";

const MAX_NODE_NAMES = 4;

/** An image with its names on all the nodes that store it. */
type ClusterImage = ImageSummary & { names: string[]; nodes: string[] };

function mergeCopies(images: ImageSummary[]): ClusterImage[] {
  const merged = [...Map.groupBy(images, ({ id }) => id).values()].flatMap((copies) => {
    const tags = copies.flatMap((copy) => copy.tags);
    const references = tags.length > 0 ? tags : copies.flatMap((copy) => copy.digests);
    return copies[0]
      ? {
          ...copies[0],
          names: [...new Set(references.map(shortImage))],
          nodes: copies.map((copy) => copy.nodeName),
        }
      : [];
  });
  return sortedBy(merged, ({ names }) => names.join());
}

const COLUMNS: Column<ClusterImage>[] = [
  {
    title: "Name",
    kind: "text",
    cell: ({ names }) => names.join(", ") || <span class="muted">Untagged</span>,
  },
  { title: "ID", cell: ({ id }) => <code>{shortId(id)}</code> },
  { title: "Usable by", cell: ({ restricted }) => (restricted ? "Its stacks" : "") },
  { title: "Architecture", cell: ({ platform }) => platform?.architecture },
  {
    title: "Nodes",
    cell: ({ nodes }) =>
      nodes.length > MAX_NODE_NAMES ? plural(nodes.length, "node") : nodes.join(", "),
  },
  { title: "Created", cell: ({ created }) => <Time value={created} /> },
  {
    title: "Size",
    kind: "number",
    cell: ({ size }) => formatBytes(size),
    sortKey: ({ size }) => size,
  },
];

export function ImagesPage() {
  const query = useQuery((options) => api.images.listImages({ node: "*" }, options), [], {
    intervalMs: usageInterval(),
  });
  const empty = (
    <Empty icon={PackageIcon} title="No images yet">
      A node pulls an image when a task needs it.
    </Empty>
  );
  return (
    <Page
      title="Images"
      description="The images that are stored on the nodes."
      actions={
        isAdmin() && (
          <DialogButton icon={Trash2Icon} dialog={<PruneDialog />}>
            Prune
          </DialogButton>
        )
      }
    >
      <ImageUpdates />
      <Card>
        <Loaded query={query}>
          {({ images, nodeErrors }) => (
            <>
              <Table
                rows={mergeCopies(images)}
                columns={COLUMNS}
                rowKey={({ id }) => id}
                searchText={({ id, names, nodes }) => [id, ...names, ...nodes].join(" ")}
                empty={empty}
              />
              <MissingNodes errors={nodeErrors} />
            </>
          )}
        </Loaded>
      </Card>
    </Page>
  );
}
