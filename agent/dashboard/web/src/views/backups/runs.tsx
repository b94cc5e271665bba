// Dialogs that start a backup or a restore and wait for its result. Closing them cancels nothing.

import { useState } from "preact/hooks";
import { api } from "@/api/client";
import { isTransient } from "@/api/errors";
import { BackupRunPhase, type StackRestore, StackRestoreState } from "@/generated";
import { nameOf } from "@/model/objects";
import { formatInstant, pinBackup } from "@/model/restoreWindow";
import { otherActiveNodes } from "@/state/cluster";
import { FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { SelectField } from "@/ui/fields";
import { Notice, Notices } from "@/ui/states";
import { Time } from "@/ui/text";
import { OperationProgress } from "@/views/operations/Operations";
import {
  hasIntervals,
  Instant,
  Planned,
  usePlan,
  useRestoreWindows,
  useTimePicker,
} from "./windows";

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
  const [running, setRunning] = useState("");
  const backUp = async () => {
    const { id } = await api.backupRuns.startBackupRun({ stack });
    setRunning(id);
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
      {running && <OperationProgress id={running} />}
    </FormDialog>
  );
}

/** Restores one of the `stacks` to a backup, or to a time in its restore windows. */
export function RestoreStackDialog({ backup, stacks }: { backup?: string; stacks: string[] }) {
  const [stack, setStack] = useState(stacks.length === 1 ? stacks.join() : "");
  const windows = useRestoreWindows().filter((row) => row.stack === stack);
  const picker = useTimePicker(windows);
  const [prefersTime, setPrefersTime] = useState(false);
  const offersTime = windows.some(hasIntervals);
  const usesTime = !backup || (offersTime && prefersTime);
  const at = usesTime ? picker.at : undefined;

  const [node, setNode] = useState("");
  const isComplete = stack !== "" && (!usesTime || at !== undefined);
  const plan = usePlan(
    async (options) => {
      if (!isComplete) return undefined;
      const request = { stack, node, ...(usesTime ? { at } : { backup }), dryRun: true };
      return (await api.stacks.restoreStack(request, options)).restore;
    },
    [stack, node, backup, usesTime, at?.seconds],
  );
  const start: SubmitHandler = async (_, consent) => {
    const target = usesTime && plan.data ? pinBackup(plan.data, at) : { backup };
    const started = (await api.stacks.restoreStack({ stack, node, ...target }, consent)).restore;
    const { id, state, error, warnings, missingData, exactTime } = await waitFor(async () => {
      const { restore } = await api.stacks.getStackRestore({ stack });
      return restore && restore.state >= StackRestoreState.COMMITTED && restore;
    });
    if (id !== started?.id) throw new Error(`Another restore of ${stack} has started`);
    if (state === StackRestoreState.FAILED) throw new Error(`No data was changed: ${error}`);
    if (missingData.length > 0) {
      throw new Error(`${stack} was restored, but services wait: ${missingData.join("; ")}`);
    }
    return [
      `${stack} is starting on the ${exactTime ? `data of ${formatInstant(exactTime)}` : "restored data"}`,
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
      {backup && offersTime && (
        <SelectField
          label="Restore to"
          value={prefersTime ? "time" : "backup"}
          onChange={(event) => setPrefersTime(event.currentTarget.value === "time")}
        >
          <option value="backup">This backup</option>
          <option value="time">An exact time</option>
        </SelectField>
      )}
      {usesTime && picker.fields}
      <SelectField
        label="Replacement node"
        value={node}
        onChange={(event) => setNode(event.currentTarget.value)}
        hint="Used only if a node of the stack is down or was removed. It takes that node's volumes and placement constraints."
      >
        <option value="">Any suitable node</option>
        {otherActiveNodes("").map((node) => (
          <option key={node.id}>{nameOf(node)}</option>
        ))}
      </SelectField>
      {isComplete && (
        <Planned plan={plan}>{(restore) => <RestorePlan restore={restore} />}</Planned>
      )}
    </FormDialog>
  );
}

function RestorePlan({ restore }: { restore: StackRestore }) {
  const { backedUpAt, exactTime, revision, changes, volumes, warnings } = restore;
  return (
    <>
      <p>
        {exactTime ? (
          <>
            The stack returns to <Instant value={exactTime} />
          </>
        ) : (
          <>
            The backup was taken <Time value={backedUpAt} />
          </>
        )}
        {revision > 0 && `, at revision ${revision}. Restoring ${changes}`}.
      </p>
      <Notice tone="warning">
        The stack restarts on {exactTime ? "this data" : "the backup"}. The present data is kept as
        stale copies.
        <ul>
          {volumes.map(({ name, node, dataTime, replayed }) => (
            <li key={name + node}>
              {name} on {node}
              {exactTime && dataTime && (
                <>
                  , {replayed ? "replayed to" : "from a snapshot of"} <Instant value={dataTime} />
                </>
              )}
            </li>
          ))}
        </ul>
      </Notice>
      <Notices tone="warning" messages={warnings} />
    </>
  );
}
