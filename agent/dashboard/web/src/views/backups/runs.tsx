// Dialogs that start a backup or a restore and wait for its result. Closing them cancels nothing.

import { useState } from "preact/hooks";
import { api } from "@/api/client";
import { isTransient } from "@/api/errors";
import { useQuery } from "@/api/hooks";
import { BackupRunPhase, type StackRestore, StackRestoreState } from "@/generated";
import { FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { SelectField } from "@/ui/fields";
import { Loaded, Notice, Notices } from "@/ui/states";
import { Time } from "@/ui/text";

const POLL_INTERVAL_MS = 500;

/** Calls `poll` until it returns a result, also across a change of the leader. */
async function waitFor<T>(poll: () => Promise<T | false | undefined>): Promise<T> {
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, POLL_INTERVAL_MS));
    const result = await poll().catch((error) =>
      isTransient(error) ? undefined : Promise.reject(error),
    );
    if (result) return result;
  }
}

export function BackUpNowDialog({ stack }: { stack: string }) {
  const subject = stack || "the cluster";
  const backUp = async () => {
    const { id } = await api.backupRuns.startBackupRun({ stack });
    const run = await waitFor(async () => {
      const { run } = await api.backupRuns.getBackupRun({ id });
      return run && run.phase >= BackupRunPhase.SUCCEEDED && run;
    });
    if (run.phase === BackupRunPhase.FAILED) throw new Error(run.error);
    return [`Backed up ${subject}`, ...run.warnings].join("; ");
  };
  return (
    <FormDialog title={`Back up ${subject}`} submitLabel="Back up" onSubmit={backUp}>
      <p>
        Services may pause or stop briefly, as in a scheduled backup. The retention rules then
        delete the backups that they no longer keep.
      </p>
    </FormDialog>
  );
}

export function RestoreStackDialog({ backup, stacks }: { backup: string; stacks: string[] }) {
  const [stack, setStack] = useState(stacks.length === 1 ? stacks.join() : "");
  const plan = useQuery(
    async (options) =>
      stack
        ? (await api.stacks.restoreStack({ stack, backup, dryRun: true }, options)).restore
        : undefined,
    [stack, backup],
  );
  const start: SubmitHandler = async (_, consent) => {
    const started = (await api.stacks.restoreStack({ stack, backup }, consent)).restore;
    const { id, state, error, warnings, missingData } = await waitFor(async () => {
      const { restore } = await api.stacks.getStackRestore({ stack });
      return restore && restore.state >= StackRestoreState.COMMITTED && restore;
    });
    if (id !== started?.id) throw new Error(`Another restore of ${stack} has started`);
    if (state === StackRestoreState.FAILED) throw new Error(`No data was changed: ${error}`);
    if (missingData.length > 0) {
      throw new Error(`${stack} was restored, but services wait: ${missingData.join("; ")}`);
    }
    return [
      `${stack} is starting on the restored data`,
      ...warnings.slice(started.warnings.length),
    ].join("; ");
  };
  return (
    <FormDialog
      title="Restore a stack"
      submitLabel="Restore"
      destructive
      disabled={!plan.data}
      onSubmit={start}
    >
      <SelectField
        label="Stack"
        value={stack}
        onChange={(event) => setStack(event.currentTarget.value)}
      >
        <option value="">Choose…</option>
        {stacks.map((name) => (
          <option key={name}>{name}</option>
        ))}
      </SelectField>
      {stack && (
        <Loaded query={plan}>{(restore) => restore && <RestorePlan restore={restore} />}</Loaded>
      )}
    </FormDialog>
  );
}

function RestorePlan({ restore }: { restore: StackRestore }) {
  const { backedUpAt, revision, changes, volumes, warnings } = restore;
  return (
    <>
      <p>
        The backup was taken <Time value={backedUpAt} />, at revision {`${revision}: ${changes}`}.
      </p>
      <Notice tone="warning">
        The stack restarts on the backup. The present data is kept as stale copies.
        <ul>
          {volumes.map(({ name, node }) => (
            <li key={name + node}>
              {name} on {node}
            </li>
          ))}
        </ul>
      </Notice>
      <Notices tone="warning" messages={warnings} />
    </>
  );
}
