import type { Service } from "@/generated";
import { nameOf } from "@/model/objects";
import { setSuspended } from "@/model/source/service";
import { stackNameOf } from "@/state/cluster";
import { FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { SelectField } from "@/ui/fields";
import { Notice } from "@/ui/states";
import { useReviewEdit } from "@/views/source/review";
import { forceUpdate, updateService } from "./update";

export function RunJobDialog({ service }: { service: Service }) {
  const name = nameOf(service);
  const isRunning = Boolean(service.job?.startedAt && !service.job.endedAt);
  return (
    <FormDialog
      title={`Run ${name} now?`}
      submitLabel="Run now"
      destructive={isRunning}
      onSubmit={(_, consent) => updateService(name, `Running ${name}`, forceUpdate, consent)}
    >
      <p>
        This starts a new run{service.spec?.schedule && " without changing the schedule"}. The Runs
        tab shows its result.
      </p>
      {isRunning && (
        <Notice tone="warning">
          Run {String(service.job?.iteration)} is still in progress, and may be stopped.
        </Notice>
      )}
    </FormDialog>
  );
}

export function SuspendJobDialog({ service }: { service: Service }) {
  const reviewEdit = useReviewEdit();
  const [name, stack] = [nameOf(service), stackNameOf(service)];
  const suspend = !service.spec?.schedule?.suspended;
  const label = suspend ? "Suspend" : "Resume";
  const submit: SubmitHandler = (field) =>
    field("scope") === "source"
      ? reviewEdit(stack, (project) => setSuspended(project, service.shortName, suspend))
      : updateService(name, `${suspend ? "Suspended" : "Resumed"} ${name}`, ({ schedule }) => {
          if (schedule) schedule.suspended = suspend;
        });
  return (
    <FormDialog title={`${label} the schedule of ${name}?`} submitLabel={label} onSubmit={submit}>
      <p>
        {suspend
          ? "No scheduled run starts. A run in progress continues."
          : "The job runs at its next scheduled time. Skipped runs are not repeated."}
      </p>
      {stack && (
        <SelectField
          label="For how long"
          name="scope"
          hint="Each deploy of the stack applies the setting in the compose source."
        >
          <option value="service">Until the next deploy</option>
          <option value="source">Permanently: change the compose source</option>
        </SelectField>
      )}
    </FormDialog>
  );
}
