import { useState } from "preact/hooks";
import { navigate } from "wouter-preact/use-browser-location";
import { api, onNode } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { type ClusterVolume, NodeState, type Volume, VolumeState } from "@/generated";
import { formatBytes } from "@/model/format";
import { volumeReference, volumeUsers } from "@/model/objects";
import { cluster } from "@/state/cluster";
import { FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { InputField } from "@/ui/fields";
import { Loaded, Notice } from "@/ui/states";
import { Time } from "@/ui/text";

const POLL_INTERVAL_MS = 2000;

/** Returns the record of the volume that a copy, current or stale, belongs to. */
export function recordOf({ copyId }: Volume): ClusterVolume | undefined {
  return cluster.volumes.get(copyId.split(".")[0] ?? "");
}

export function isAvailable({ state, nodeId }: ClusterVolume): boolean {
  return (
    state === VolumeState.READY && cluster.nodes.get(nodeId)?.status?.state === NodeState.READY
  );
}

export function DeleteDialog({ copy, size }: { copy: Volume; size?: number }) {
  const { name, nodeId, nodeName } = copy;
  const [typed, setTyped] = useState("");
  const query = useQuery(
    (options) => api.volumes.inspectVolume({ name }, { ...options, ...onNode(nodeId) }),
    [name, nodeId],
    { intervalMs: POLL_INTERVAL_MS },
  );
  const { stale, anonymous, serviceData, usedBy } = query.data ?? copy;
  const record = recordOf(copy);
  const isRedundant = stale && record && isAvailable(record);
  const needsName = (!anonymous || serviceData) && !isRedundant;
  const remove = async () => {
    await api.volumes.removeVolume({ name }, onNode(nodeId));
    if (!stale) navigate("/volumes");
    return `Deleted ${name} on ${nodeName}`;
  };
  return (
    <FormDialog
      title={`Delete ${name} on ${nodeName}?`}
      submitLabel="Delete"
      destructive
      disabled={!query.data || usedBy.length > 0 || (needsName && typed !== name)}
      onSubmit={remove}
    >
      <Loaded query={query}>{(current) => <Consequences copy={current} size={size} />}</Loaded>
      {stale && !isRedundant && (
        <Notice tone="bad">
          The volume has no current copy on a ready node, so this stale copy may be the only one.
        </Notice>
      )}
      {needsName && usedBy.length === 0 && (
        <InputField
          label="Type the volume's name to confirm"
          value={typed}
          onInput={(event) => setTyped(event.currentTarget.value)}
        />
      )}
    </FormDialog>
  );
}

function Consequences({ copy, size }: { copy: Volume; size?: number }) {
  const { usedBy, services, stale, options } = copy;
  if (usedBy.length > 0) {
    return (
      <Notice tone="bad">
        The volume is in use by {usedBy.join(", ")}. Stopped containers count too. First remove the
        container or its service, or scale the service to 0.
      </Notice>
    );
  }
  const record = stale ? undefined : recordOf(copy);
  const backedUpAt = record?.backup?.succeededAt;
  return (
    <>
      {Object.values(options).some(Boolean) ? (
        <p>This removes the volume from the node. The files on its external storage remain.</p>
      ) : (
        <p>
          This permanently deletes all files in this {stale ? "stale copy" : "volume"}
          {size !== undefined && ` (${formatBytes(size)})`}
          {record?.mirror && ", and ends its mirror"}.{" "}
          {backedUpAt ? (
            <>
              Its snapshots remain. The last was taken <Time value={backedUpAt} />.
            </>
          ) : (
            !stale && "It has no backup."
          )}
        </p>
      )}
      {!stale && services.length > 0 && (
        <Notice tone="warning">
          It holds the data of {services.join(", ")}. Without it, their tasks wait until you restore
          the volume or let them start empty.
        </Notice>
      )}
    </>
  );
}

/** Removes the record of a host path, or of a volume that no node has. */
export function RemoveRecordDialog({ volume }: { volume: ClusterVolume }) {
  const remove = async () => {
    await api.control.removeClusterVolume({ volume: volumeReference(volume) });
    navigate("/volumes");
    return `Removed the record of ${volume.name}`;
  };
  return (
    <FormDialog
      title={`Delete the record of ${volume.name}?`}
      submitLabel="Delete"
      destructive
      onSubmit={remove}
    >
      <p>No files are deleted, but a service that mounts it later may start empty.</p>
    </FormDialog>
  );
}

export function ResetDialog({ volume }: { volume: ClusterVolume }) {
  const reset: SubmitHandler = async (_, consent) => {
    await api.control.resetVolume({ volume: volumeReference(volume) }, consent);
    return `${volume.name} starts empty`;
  };
  return (
    <FormDialog
      title={`Start ${volume.name} empty?`}
      submitLabel="Start empty"
      destructive
      onSubmit={reset}
    >
      <Notice tone="warning">
        These services start without their data: {volumeUsers(volume).join(", ")}
      </Notice>
      <p>To keep the data, restore a snapshot instead.</p>
    </FormDialog>
  );
}
