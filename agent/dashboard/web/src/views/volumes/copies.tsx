// The copies of volumes as the nodes report them. Unlike the cluster's records, they have a size.

import { type Duration, durationFromMs } from "@bufbuild/protobuf/wkt";
import { Code } from "@connectrpc/connect";
import { Link } from "wouter-preact";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import type { LoadOptions } from "@/api/reload";
import {
  type ClusterVolume,
  type Node,
  type NodeError,
  type Volume,
  VolumePhase,
} from "@/generated";
import { formatBytes, shortId } from "@/model/format";
import { sortedBy } from "@/model/objects";
import { paths } from "@/model/paths";
import { replacementOf } from "@/model/volumes";
import { cluster } from "@/state/cluster";
import { canManage } from "@/state/user";
import { Badge } from "@/ui/Badge";
import { DialogButton } from "@/ui/Dialog";
import { type Column, Table } from "@/ui/Table";
import { NodeLink, Time } from "@/ui/text";
import { DeleteDialog, recordOf } from "./deletion";

/** Time after which the first list leaves out the nodes that have not responded. */
const FIRST_LIST_TIMEOUT_MS = 150;

const isLate = ({ code }: NodeError) => code === Code.DeadlineExceeded;

/** Joins two lists in an order that does not depend on which nodes were late. */
function byNode<T extends { nodeName: string }>(first: T[] = [], second: T[] = []): T[] {
  return sortedBy([...first, ...second], ({ nodeName }) => nodeName);
}

/** Changes with a volume's copies. The nodes switch to a new copy only after its commit. */
function versionOf({ copyId, state, staleCopies, operation }: ClusterVolume) {
  return [copyId, state, staleCopies.length, operation?.phase === VolumePhase.COMMITTED];
}

/** Changes when a node is lost or returns, and with the volumes that it reports. */
function nodeVersionOf({ id, status, description }: Node) {
  const copies = Object.entries(description?.volumes ?? {});
  return [id, status?.state, copies.map(([name, copy]) => [name, copy.stale, copy.removed]).sort()];
}

/**
 * Lists the copies on `nodes`, where `*` stands for all. The nodes that respond at once come first,
 * then the others, and then the sizes, which can take a minute.
 */
export function useCopies(nodes: string[]) {
  const asked = cluster.nodes.list.filter(({ id }) => nodes.includes("*") || nodes.includes(id));
  const version = [cluster.volumes.list.map(versionOf), asked.map(nodeVersionOf)].join();
  const load = async (
    options: LoadOptions,
    request: { sizes?: boolean; nodeTimeout?: Duration },
  ) => {
    const results = await Promise.allSettled(
      nodes.map((node) => api.volumes.listVolumes({ node, ...request }, options)),
    );
    const responses = results.flatMap((result) =>
      result.status === "fulfilled" ? result.value : [],
    );
    return {
      volumes: responses.flatMap(({ volumes }) => volumes),
      nodeErrors: responses.flatMap(({ nodeErrors }) => nodeErrors),
    };
  };

  const nodeTimeout = durationFromMs(FIRST_LIST_TIMEOUT_MS);
  const first = useQuery((options) => load(options, { nodeTimeout }), nodes, { version }).data;
  const late = new Set(first?.nodeErrors.filter(isLate).map(({ nodeId }) => nodeId));
  const second = useQuery(
    async (options) => (late.size > 0 ? load(options, {}) : undefined),
    nodes,
    {
      version: first,
    },
  ).data;
  const isOfLateNode = ({ nodeId }: { nodeId: string }) => late.has(nodeId);

  const measured = useQuery((options) => load(options, { sizes: true }), nodes, { version }).data;
  const local = measured?.volumes.filter(isStoredByShoal) ?? [];
  const sizes = new Map(local.map((copy) => [keyOf(copy), Number(copy.size)]));
  return {
    copies: byNode(first?.volumes, second?.volumes.filter(isOfLateNode)),
    nodeErrors: byNode(
      first?.nodeErrors.filter((error) => !isLate(error)),
      second?.nodeErrors.filter(isOfLateNode),
    ),
    sizeOf: (volume: Located) => sizes.get(keyOf(volume)),
  };
}

type Located = Pick<Volume | ClusterVolume, "name" | "nodeId">;
type SizeOf = (volume: Located) => number | undefined;

export const keyOf = ({ name, nodeId }: Located) => `${name}@${nodeId}`;
export const isStoredByShoal = ({ options }: Volume) => Object.keys(options).length === 0;
export const filesPath = ({ name, nodeId }: Located) => `${paths.volume(name)}/files/${nodeId}`;

/** Returns whether the user manages the stack in a copy's label, or else in its name. */
export function canManageCopy({ name, labels }: Volume): boolean {
  return canManage(labels["com.docker.stack.namespace"] ?? name.split("_")[0] ?? "");
}

export function sizeColumn(sizeOf: SizeOf): Column<Located> {
  const cell = (volume: Located) => {
    const size = sizeOf(volume);
    return size !== undefined && formatBytes(size);
  };
  return { title: "Size", kind: "number", cell, sortKey: (volume) => sizeOf(volume) ?? -1 };
}

function CopyName({ copy }: { copy: Volume }) {
  // Stale copies on different nodes can have the same name.
  const named = copy.stale ? `${copy.name}@${copy.nodeName}` : copy.name;
  const name = copy.anonymous ? `${shortId(copy.name)} (anonymous)` : named;
  const canBrowse = canManageCopy(copy) && isStoredByShoal(copy);
  return canBrowse ? <Link href={filesPath(copy)}>{name}</Link> : name;
}

function stateOf({ stale, usedBy, services }: Volume) {
  if (stale) return <Badge tone="warning" label="Stale" />;
  const isUsed = usedBy.length + services.length > 0;
  return isUsed ? <Badge tone="good" label="In use" /> : <Badge tone="neutral" label="Unused" />;
}

/** A stale copy has the creation time of its volume, which says nothing about its data. */
const CREATED_COLUMN: Column<Volume> = {
  title: "Created",
  cell: ({ stale, createdAt }) => !stale && <Time value={createdAt} />,
};

const REPLACEMENT_COLUMNS: Column<Volume>[] = [
  {
    title: "Replaced",
    cell: (copy) => copy.stale && <Time value={replacementOf(copy, recordOf(copy)).at} />,
  },
  { title: "Replaced by", cell: (copy) => copy.stale && replacementOf(copy, recordOf(copy)).cause },
];

export function CopyTable({ copies, sizeOf }: { copies: Volume[]; sizeOf: SizeOf }) {
  const columns: Column<Volume>[] = [
    { title: "Name", kind: "text", cell: (copy) => <CopyName copy={copy} />, sortKey: keyOf },
    { title: "Status", cell: stateOf },
    { title: "Node", cell: ({ nodeId }) => <NodeLink id={nodeId} /> },
    sizeColumn(sizeOf),
    ...(copies.some(({ stale }) => !stale) ? [CREATED_COLUMN] : []),
    ...(copies.some(({ stale }) => stale) ? REPLACEMENT_COLUMNS : []),
    {
      title: "Actions",
      kind: "actions",
      cell: (copy) =>
        canManageCopy(copy) && (
          <DialogButton variant="quiet" dialog={<DeleteDialog copy={copy} size={sizeOf(copy)} />}>
            Delete
          </DialogButton>
        ),
    },
  ];
  return (
    <Table
      rows={copies}
      columns={columns}
      rowKey={keyOf}
      searchText={({ name, nodeName }) => `${name} ${nodeName}`}
    />
  );
}
