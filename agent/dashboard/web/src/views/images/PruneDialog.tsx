import { useState } from "preact/hooks";
import { api, onNode } from "@/api/client";
import { errorMessage } from "@/api/errors";
import { useQuery } from "@/api/hooks";
import { type ImageSummary, NodeState } from "@/generated";
import { formatBytes, plural, shortId, shortImage } from "@/model/format";
import { nameOf } from "@/model/objects";
import { cluster } from "@/state/cluster";
import { FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { Checkbox, SelectField } from "@/ui/fields";
import { Loaded, MissingNodes, Notice } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";

const ALL_NODES = "*";

const COLUMNS: Column<ImageSummary>[] = [
  {
    title: "Unused image",
    kind: "text",
    cell: ({ id, tags, digests }) =>
      tags.map(shortImage).join(", ") || `${shortImage(digests[0])} ${shortId(id)}`,
  },
  { title: "Node", cell: ({ nodeName }) => nodeName },
  {
    title: "Size",
    kind: "number",
    cell: ({ size }) => formatBytes(size),
    sortKey: ({ size }) => size,
  },
];

/** Prunes one node at a time, so that each decision to keep a last copy sees the earlier removals. */
async function prune(nodes: string[], all: boolean, withCache: boolean): Promise<string> {
  const total = { deleted: 0, kept: 0, bytes: 0n };
  const failures = [];
  for (const node of nodes) {
    try {
      const { deleted, needed, freedBytes } = await api.images.pruneImages({ all }, onNode(node));
      total.deleted += deleted.length;
      total.kept += needed.length;
      total.bytes += freedBytes;
      if (withCache)
        total.bytes += (await api.builds.pruneBuildCache({ all: true }, onNode(node))).freedBytes;
    } catch (error) {
      failures.push(`Cannot prune ${node}: ${errorMessage(error)}`);
    }
  }
  const kept = total.kept > 0 ? `. Kept ${total.kept} that services need.` : "";
  const summary = `Deleted ${plural(total.deleted, "image")} and freed ${formatBytes(total.bytes)}${kept}`;
  if (failures.length > 0) throw new Error([summary, ...failures].join("\n"));
  return summary;
}

export function PruneDialog() {
  const [node, setNode] = useState(ALL_NODES);
  const [all, setAll] = useState(false);
  const query = useQuery(
    (options) => api.images.listImages({ node, prunable: true }, options),
    [node],
  );
  const ready = cluster.nodes.list
    .filter(({ status }) => status?.state === NodeState.READY)
    .map(nameOf);
  // A node that is missing from the preview is not pruned.
  const isListed = (name: string) =>
    !query.data?.nodeErrors.some(({ nodeName }) => nodeName === name);
  const submit: SubmitHandler = (field) =>
    prune(node === ALL_NODES ? ready.filter(isListed) : [node], all, field("cache") !== "");
  return (
    <FormDialog
      title="Prune images"
      submitLabel="Prune"
      destructive
      wide
      disabled={!query.data}
      onSubmit={submit}
    >
      <p>
        This deletes the images below, which no container uses. An image is not listed if a service
        needs it, now or for a rollback, and too few other nodes have it.
      </p>
      <SelectField
        label="Node"
        value={node}
        onChange={(event) => setNode(event.currentTarget.value)}
      >
        <option value={ALL_NODES}>All nodes</option>
        {ready.map((name) => (
          <option key={name}>{name}</option>
        ))}
      </SelectField>
      <Checkbox
        label="Include images that have a tag"
        checked={all}
        onChange={() => setAll(!all)}
      />
      <Checkbox label="Also delete the build cache" name="cache" />
      {all && (
        <Notice tone="warning">
          An image that was built or loaded here, and never pushed, cannot be pulled again.
        </Notice>
      )}
      <div class="card">
        <Loaded query={query}>
          {({ images, nodeErrors }) => (
            <>
              <Table
                rows={images.filter(({ tags }) => all || !tags.length)}
                columns={COLUMNS}
                rowKey={({ id, nodeId }) => id + nodeId}
                empty={<p class="card-body muted">No images to delete</p>}
              />
              <MissingNodes errors={nodeErrors} />
            </>
          )}
        </Loaded>
      </div>
    </FormDialog>
  );
}
