import { timestampFromDate } from "@bufbuild/protobuf/wkt";
import { useState } from "preact/hooks";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { type CloneStackResponse, VolumePhase } from "@/generated";
import { nameOf } from "@/model/objects";
import { paths } from "@/model/paths";
import { LinkButton } from "@/ui/Button";
import { FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { Checkbox, InputField, SelectField } from "@/ui/fields";
import { ResultDialog } from "@/ui/ResultDialog";
import { Notice, Notices } from "@/ui/states";
import { Time } from "@/ui/text";
import { hasIntervals, Instant, useRestoreWindows, useTimePicker } from "@/views/backups/windows";

const POLL_INTERVAL_MS = 1000;

export function CloneDialog({ stack }: { stack: string }) {
  const [data, setData] = useState("live");
  const windows = useRestoreWindows().filter((row) => row.stack === stack);
  const picker = useTimePicker(windows);
  const fromBackup = data !== "live";
  const clone: SubmitHandler = async (field) => {
    const start = Boolean(field("start"));
    const before = field("at") ? timestampFromDate(new Date(field("at"))) : undefined;
    const cloned = await api.stacks.cloneStack({
      stack,
      name: field("name").trim(),
      fromBackup,
      at: data === "time" ? picker.at : before,
      start,
    });
    return <CloneResult original={stack} cloned={cloned} started={start} />;
  };
  return (
    <FormDialog
      title={`Clone ${stack}`}
      submitLabel="Clone"
      disabled={data === "time" && !picker.at}
      onSubmit={clone}
    >
      <p>
        The clone gets its own volumes and networks. It has no published ports, domains, backups or
        active schedules.
      </p>
      <InputField label="Name of the clone" name="name" required />
      <SelectField
        label="Data"
        hint={
          fromBackup ? undefined : `Services of ${stack} pause briefly while their data is copied.`
        }
        onChange={(event) => setData(event.currentTarget.value)}
      >
        <option value="live">Copy the live data</option>
        <option value="backup">Copy a backup</option>
        {windows.some(hasIntervals) && <option value="time">Copy the data of an exact time</option>}
      </SelectField>
      {data === "time" && picker.fields}
      {data === "backup" && (
        <InputField
          label="Latest backup before"
          name="at"
          type="datetime-local"
          hint="Leave it empty for the latest backup."
        />
      )}
      <Notice tone="neutral">
        The clone has the secrets and variables of {stack}, so it makes no outbound connections. The
        label shoal.clone.outbound, set to the name of the clone, allows them for a service.
      </Notice>
      <Checkbox label="Start its services" name="start" />
    </FormDialog>
  );
}

function CloneResult({
  original,
  cloned,
  started,
}: {
  original: string;
  cloned: CloneStackResponse;
  started: boolean;
}) {
  const { deployed, sharedSecrets, operationIds, backupTime, exactTime } = cloned;
  const name = nameOf(deployed?.stack);
  const open = (
    <LinkButton variant="primary" href={paths.stack(name)}>
      Open the clone
    </LinkButton>
  );
  return (
    <ResultDialog title={`${name} is a clone of ${original}`} actions={open}>
      <p>
        {started ? "Its services start once they have their data." : "Its services are stopped."}{" "}
        {exactTime && (
          <>
            Its data is that of <Instant value={exactTime} />.
          </>
        )}
        {backupTime && !exactTime && (
          <>
            The backup was taken <Time value={backupTime} />.
          </>
        )}
      </p>
      {operationIds.map((id) => (
        <CopyProgress key={id} operationId={id} />
      ))}
      {sharedSecrets.length > 0 && (
        <Notice tone="warning">
          Secrets shared with {original}: {sharedSecrets.join(", ")}
        </Notice>
      )}
      <Notices tone="warning" messages={deployed?.warnings ?? []} />
      <Notices tone="neutral" messages={deployed?.notes ?? []} />
    </ResultDialog>
  );
}

function CopyProgress({ operationId }: { operationId: string }) {
  const { data, error } = useQuery(
    (options) => api.control.getVolumeOperation({ operationId }, options),
    [operationId],
    { intervalMs: POLL_INTERVAL_MS },
  );
  const volumes = data?.volumes.join(", ") ?? "the data";
  const { phase, error: failure } = data?.operation ?? {};
  if (phase === VolumePhase.SUCCEEDED) return <Notice tone="good">Copied {volumes}</Notice>;
  if (phase === VolumePhase.FAILED)
    return (
      <Notice
        tone="bad"
        title={`Cannot copy ${volumes}`}
      >{`${failure}. Remove the incomplete clone and its volumes.`}</Notice>
    );
  return (
    <Notice tone="busy" title={`Copying ${volumes}`}>
      {error || failure}
    </Notice>
  );
}
