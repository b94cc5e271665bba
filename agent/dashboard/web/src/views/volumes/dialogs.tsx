import { useState } from "preact/hooks";
import { api } from "@/api/client";
import type { BackupPolicy, ClusterVolume } from "@/generated";
import { nameOf, volumeReference, volumeUsers } from "@/model/objects";
import { unprotectedByMove } from "@/model/volumes";
import { cluster, otherActiveNodes } from "@/state/cluster";
import { FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { Checkbox, InputField, SelectField } from "@/ui/fields";
import { Notice } from "@/ui/states";

export function MoveVolumeDialog({ volume }: { volume: ClusterVolume }) {
  const targets = otherActiveNodes(volume.nodeId);
  const standby = volume.mirror?.standby?.nodeName;
  const users = volumeUsers(volume).join(", ");
  const [target, setTarget] = useState("");
  const unprotected = unprotectedByMove(volume, target, cluster.volumes.list).join(", ");
  const move: SubmitHandler = async (field) => {
    const { volumes, targetNodeName } = await api.control.moveVolume({
      name: volume.name,
      to: target,
      force: field("force") !== "",
    });
    return `Moving ${volumes.join(", ")} to ${targetNodeName}`;
  };
  return (
    <FormDialog
      title={`Move ${volume.name}`}
      submitLabel="Move"
      disabled={targets.length === 0}
      onSubmit={move}
    >
      <p>
        {standby
          ? `A move to the standby, ${standby}, copies nothing. Any other node first replaces the standby, and the volume is unprotected until that node has caught up.`
          : `The data is copied to another node. The old copy stays on ${volume.nodeName} and is marked as stale.`}
      </p>
      {targets.length === 0 ? (
        <Notice tone="bad">No other node is active.</Notice>
      ) : (
        <SelectField
          label="Target node"
          value={target}
          onChange={(event) => setTarget(event.currentTarget.value)}
        >
          <option value="">
            {standby ? "The standby" : "The eligible node with the fewest tasks"}
          </option>
          {targets.map((node) => (
            <option key={node.id} value={node.id}>
              {nameOf(node)}
            </option>
          ))}
        </SelectField>
      )}
      {unprotected && (
        <Checkbox
          label={`Leave ${unprotected} unprotected until the new standby has caught up`}
          name="force"
          required={target !== ""}
        />
      )}
      {users && (
        <Notice tone="warning">
          These services stop while the last changes are copied, and their other volumes move too:{" "}
          {users}
        </Notice>
      )}
    </FormDialog>
  );
}

export function BackUpDialog({ volume, policy }: { volume: ClusterVolume; policy?: BackupPolicy }) {
  const [stop, setStop] = useState(policy?.stop ?? true);
  const users = volumeUsers(volume).join(", ");
  const backUp: SubmitHandler = async (field) => {
    const repository = policy
      ? undefined
      : {
          location: field("location"),
          passwordSecret: field("password"),
          credentialsSecret: field("credentials"),
        };
    await api.control.backUpVolume({ volume: volumeReference(volume), repository, stop });
    return `Backing up ${volume.name}`;
  };
  return (
    <FormDialog title={`Back up ${volume.name}`} submitLabel="Back up" onSubmit={backUp}>
      {policy ? (
        <p>
          This adds a snapshot to the volume's repository, and deletes the snapshots that its
          retention rules no longer keep.
        </p>
      ) : (
        <RepositoryFields />
      )}
      {!policy?.stop && (
        <Checkbox
          label="Stop the services for a consistent copy of the files"
          checked={stop}
          onChange={() => setStop(!stop)}
        />
      )}
      {stop && users && (
        <Notice tone="warning">These services are unavailable during the backup: {users}</Notice>
      )}
    </FormDialog>
  );
}

function RepositoryFields() {
  const secrets = () =>
    cluster.secrets.list.map(({ payload }) => <option key={payload?.id}>{nameOf(payload)}</option>);
  return (
    <>
      <InputField
        label="Repository"
        name="location"
        required
        hint="A directory on the volume's node, or s3:HOST/BUCKET."
      />
      <SelectField
        label="Password secret"
        name="password"
        required
        hint="A backup cannot be restored without this password."
      >
        <option value="">Choose…</option>
        {secrets()}
      </SelectField>
      <SelectField label="S3 credentials secret" name="credentials">
        <option value="">None</option>
        {secrets()}
      </SelectField>
    </>
  );
}
