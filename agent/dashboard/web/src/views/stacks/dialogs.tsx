import { useState } from "preact/hooks";
import { navigate } from "wouter-preact/use-browser-location";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { SecretChoice, type Stack } from "@/generated";
import { nameOf } from "@/model/objects";
import { cluster, servicesOfStack } from "@/state/cluster";
import { FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { Checkbox, InputField } from "@/ui/fields";
import { Loaded } from "@/ui/states";
import { GitRollbackNotice } from "@/views/deploy/GitRollbackNotice";
import { PlanView, RemovalNotice } from "@/views/deploy/PlanView";
import { showRollout } from "@/views/deploy/Rollout";
import { SecretChoiceField } from "@/views/deploy/SecretChoiceField";
import { useShutdownPlan } from "@/views/services/shutdown";

export function RemoveStackDialog({ stack }: { stack: Stack }) {
  const name = nameOf(stack);
  const [typed, setTyped] = useState("");
  const consequences = useShutdownPlan({ stacks: [name], remove: true });
  const remove: SubmitHandler = async (_, consent) => {
    const { warnings } = await api.control.removeStack({ stack: name }, consent);
    navigate("/stacks");
    return [`Removing ${name}`, ...warnings].join("\n");
  };
  return (
    <FormDialog
      title={`Remove ${name}?`}
      submitLabel="Remove"
      destructive
      disabled={typed !== name}
      consequences={consequences}
      onSubmit={remove}
    >
      <p>
        This deletes the stack's containers, networks, secrets, configs and revisions, including the
        stored compose source. It cannot be undone. To keep them, stop the stack instead.
      </p>
      {cluster.gitSources.named(name) && <p>Its Git source is deleted too.</p>}
      <RemovalNotice services={servicesOfStack(stack.id).map(nameOf)} />
      <InputField
        label={`Type ${name} to confirm`}
        value={typed}
        onInput={(event) => setTyped(event.currentTarget.value)}
      />
    </FormDialog>
  );
}

/** Shows the plan for restoring `revision`, by default the previous revision. */
export function RollbackStackDialog({ stack, revision }: { stack: string; revision?: bigint }) {
  const [secrets, setSecrets] = useState(SecretChoice.KEEP);
  const [skipJobs, setSkipJobs] = useState(false);
  const preview = useQuery(
    (options) =>
      api.stacks.rollbackStack(
        { stack, revision, secrets, skipJobs, dryRun: true, reveal: true },
        options,
      ),
    [stack, revision, secrets, String(skipJobs)],
  );
  const rollBack: SubmitHandler = async (_, consent) => {
    const { deployed, restoredRevision } = await api.stacks.rollbackStack(
      {
        stack,
        revision: preview.data?.restoredRevision,
        expectedRevision: preview.data?.plan?.revision,
        secrets,
        skipJobs,
      },
      consent,
    );
    await showRollout(deployed);
    return `Restoring revision ${restoredRevision} of ${stack}`;
  };
  return (
    <FormDialog
      title={`Roll back ${stack}?`}
      submitLabel="Roll back"
      wide
      destructive
      disabled={!preview.data}
      consequences={preview.data?.plan?.consequences}
      onSubmit={rollBack}
    >
      <GitRollbackNotice stack={stack} />
      <Loaded query={preview}>
        {({ plan, restoredRevision, changedSecrets }) => (
          <>
            <p>
              This deploys revision {restoredRevision} again. Backup policies and the data in
              volumes stay as they are.
            </p>
            <SecretChoiceField names={changedSecrets} value={secrets} onChange={setSecrets} />
            <Checkbox
              label="Do not run jobs and migrations again"
              checked={skipJobs}
              onChange={(event) => setSkipJobs(event.currentTarget.checked)}
            />
            {plan && <PlanView plan={plan} />}
          </>
        )}
      </Loaded>
    </FormDialog>
  );
}
