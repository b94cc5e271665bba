import { useState } from "preact/hooks";
import { navigate } from "wouter-preact/use-browser-location";
import { api } from "@/api/client";
import type { ClusterVolume, VolumeOperationStatus, VolumeSnapshot } from "@/generated";
import { shortId } from "@/model/format";
import { isHostPath, nameOf, volumeReference, volumeUsers } from "@/model/objects";
import { paths } from "@/model/paths";
import { pinSnapshot } from "@/model/restoreWindow";
import { restoredName } from "@/model/volumes";
import { cluster, otherActiveNodes } from "@/state/cluster";
import { isAdmin } from "@/state/user";
import { FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { Checkbox, InputField, SelectField } from "@/ui/fields";
import { Notice, Notices } from "@/ui/states";
import { Time } from "@/ui/text";
import {
  hasIntervals,
  Instant,
  Planned,
  usePlan,
  useRestoreWindows,
  useTimePicker,
} from "@/views/backups/windows";
import { isAvailable } from "./deletion";

/** Selects a volume's backups. This manager reads them if the volume's node is down. */
export async function sourceOf(volume: ClusterVolume) {
  return { volume: volumeReference(volume), defaultNode: (await api.control.getInfo({})).nodeId };
}

export function useWindowsOf({ name }: ClusterVolume) {
  return useRestoreWindows().filter(({ volume }) => volume === name);
}

/** Restores a volume to a snapshot, or to a time in its restore window. */
export function RestoreDialog({
  volume,
  snapshot: listed,
}: {
  volume: ClusterVolume;
  snapshot?: VolumeSnapshot;
}) {
  const [replace, setReplace] = useState(true);
  // The new volume exists before the dialog closes, and must not count as taken.
  const [taken] = useState(cluster.volumes.list.map(({ name }) => name));
  const [newName, setNewName] = useState(
    isHostPath(volume) ? "" : restoredName(volume.name, taken),
  );
  const isTaken = !replace && taken.includes(newName);
  const [node, setNode] = useState("");
  const name = replace ? volumeReference(volume) : newName;
  const users = volumeUsers(volume).join(", ");

  const windows = useWindowsOf(volume);
  const picker = useTimePicker(windows);
  const [usesTime, setUsesTime] = useState(!listed);
  const at = usesTime ? picker.at : undefined;

  const destination = async () => ({
    source: { ...(await sourceOf(volume)), node },
    name,
    replace,
  });
  const isPlanned = at !== undefined && name !== "" && !isTaken;
  const plan = usePlan(
    async (options) =>
      isPlanned
        ? api.control.restoreVolume({ ...(await destination()), at, dryRun: true }, options)
        : undefined,
    [name, node, replace, at?.seconds],
  );
  const snapshot = usesTime ? plan.data?.snapshot : listed;

  const restore: SubmitHandler = async (field, consent) => {
    const target = usesTime && plan.data ? pinSnapshot(plan.data, at) : { snapshot: listed?.id };
    const request = { ...(await destination()), ...target, skipLoad: field("skipLoad") !== "" };
    const { warnings } = await api.control.restoreVolume(request, consent);
    if (!replace) navigate(paths.volume(name));
    return [`Restoring ${name}`, ...warnings].join("\n");
  };
  return (
    <FormDialog
      title={`Restore ${volume.name}`}
      submitLabel="Restore"
      destructive={replace}
      disabled={!snapshot || isTaken}
      onSubmit={restore}
    >
      {listed && (usesTime || windows.some(hasIntervals)) && (
        <SelectField
          label="Restore to"
          onChange={(event) => setUsesTime(event.currentTarget.value === "time")}
        >
          <option value="snapshot">This snapshot</option>
          <option value="time">An exact time</option>
        </SelectField>
      )}
      {usesTime && picker.fields}
      {!usesTime && <SnapshotPlan snapshot={listed} />}
      {isPlanned && <Planned plan={plan}>{(planned) => <SnapshotPlan {...planned} />}</Planned>}
      <SelectField
        label="Restore into"
        onChange={(event) => setReplace(event.currentTarget.value === "same")}
      >
        <option value="same">This volume, replacing its data</option>
        <option value="new">A new volume, to browse the files</option>
      </SelectField>
      {isAdmin() && !isAvailable(volume) && (
        <SelectField
          label="Node"
          onChange={(event) => setNode(event.currentTarget.value)}
          hint="A service needs all of its volumes on one node."
        >
          <option value="">The volume's node if it is up, or this manager</option>
          {otherActiveNodes(volume.nodeId).map((node) => (
            <option key={node.id}>{nameOf(node)}</option>
          ))}
        </SelectField>
      )}
      {replace ? (
        <Notice tone="warning">
          {plan.data?.replayUntil
            ? "The database loses all later commits, and other files return to the snapshot."
            : "All files return to their state in the snapshot."}{" "}
          The present data is kept as a stale copy.
          {users && ` These services restart: ${users}`}
        </Notice>
      ) : (
        <>
          <InputField
            label="Name"
            required
            value={newName}
            onInput={(event) => setNewName(event.currentTarget.value)}
          />
          {isTaken && <Notice tone="bad">A volume with this name exists. Choose another.</Notice>}
          {snapshot?.dump && (
            <Checkbox
              label="Restore the dump as a file instead of loading it"
              name="skipLoad"
              defaultChecked
            />
          )}
        </>
      )}
    </FormDialog>
  );
}

function SnapshotPlan({
  snapshot,
  replayUntil,
  warnings = [],
}: Partial<Pick<VolumeOperationStatus, "snapshot" | "replayUntil" | "warnings">>) {
  if (!snapshot) return null;
  return (
    <>
      <p>
        Snapshot <code>{shortId(snapshot.id)}</code> was taken <Time value={snapshot.createdAt} />{" "}
        on {snapshot.node}.{" "}
        {replayUntil && (
          <>
            The database's log is replayed on it to <Instant value={replayUntil} />.
          </>
        )}
      </p>
      {snapshot.inconsistent && (
        <Notice tone="warning">Its files were read while in use, and may be inconsistent.</Notice>
      )}
      <Notices tone="warning" messages={warnings} />
    </>
  );
}
