import { useState } from "preact/hooks";
import { navigate } from "wouter-preact/use-browser-location";
import { api } from "@/api/client";
import type { ClusterVolume, VolumeSnapshot } from "@/generated";
import { shortId } from "@/model/format";
import { isHostPath, nameOf, volumeReference, volumeUsers } from "@/model/objects";
import { paths } from "@/model/paths";
import { otherActiveNodes } from "@/state/cluster";
import { isAdmin } from "@/state/user";
import { FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { Checkbox, InputField, SelectField } from "@/ui/fields";
import { Notice } from "@/ui/states";
import { Time } from "@/ui/text";
import { isAvailable } from "./deletion";

/** Selects a volume's backups. This manager reads them if the volume's node is down. */
export async function sourceOf(volume: ClusterVolume) {
  return { volume: volumeReference(volume), defaultNode: (await api.control.getInfo({})).nodeId };
}

export function RestoreDialog({
  volume,
  snapshot,
}: {
  volume: ClusterVolume;
  snapshot: VolumeSnapshot;
}) {
  const [replace, setReplace] = useState(true);
  const users = volumeUsers(volume).join(", ");
  const restore: SubmitHandler = async (field, consent) => {
    const name = replace ? volumeReference(volume) : field("name");
    const source = { ...(await sourceOf(volume)), node: field("node") };
    const skipLoad = field("skipLoad") !== "";
    const request = { source, snapshot: snapshot.id, name, replace, skipLoad };
    const { warnings } = await api.control.restoreVolume(request, consent);
    if (!replace) navigate(paths.volume(name));
    return [`Restoring ${name}`, ...warnings].join("\n");
  };
  return (
    <FormDialog
      title={`Restore ${volume.name}`}
      submitLabel="Restore"
      destructive={replace}
      onSubmit={restore}
    >
      <p>
        Snapshot <code>{shortId(snapshot.id)}</code> was taken <Time value={snapshot.createdAt} />{" "}
        on {snapshot.node}.
      </p>
      {snapshot.inconsistent && (
        <Notice tone="warning">Its files were read while in use, and may be inconsistent.</Notice>
      )}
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
          name="node"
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
          All files return to their state in the snapshot. The present data is kept as a stale copy.
          {users && ` These services restart: ${users}`}
        </Notice>
      ) : (
        <>
          <InputField
            label="Name"
            name="name"
            required
            defaultValue={isHostPath(volume) ? "" : `${volume.name}-restored`}
          />
          {snapshot.dump && (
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
