import { useState } from "preact/hooks";
import { navigate } from "wouter-preact/use-browser-location";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { SecretChoice, type Stack } from "@/generated";
import { nameOf } from "@/model/objects";
import { cluster, servicesOfStack } from "@/state/cluster";
import { FormDialog } from "@/ui/Dialog";
import { Checkbox, InputField } from "@/ui/fields";
import { Loaded } from "@/ui/states";
import { GitRollbackNotice } from "@/views/deploy/GitRollbackNotice";
import { PlanView, RemovalNotice, removedServices } from "@/views/deploy/PlanView";
import { showRollout } from "@/views/deploy/Rollout";
import { SecretChoiceField } from "@/views/deploy/SecretChoiceField";
import { useAuthLoss } from "@/views/ingress/authLoss";

export function RemoveStackDialog({ stack }: { stack: Stack }) {
  const name = nameOf(stack);
  const [typed, setTyped] = useState("");
  const authLoss = useAuthLoss(servicesOfStack(stack.id).map(nameOf));
  const remove = async () => {
    await api.control.removeStack({ stack: name });
    navigate("/stacks");
    return `Removing ${name}`;
  };
  return (
    <FormDialog
      title={`Remove ${name}?`}
      submitLabel="Remove"
      destructive
      disabled={typed !== name || authLoss.blocks}
      onSubmit={remove}
    >
      <p>
        This deletes the stack's containers, networks, secrets, configs and revisions, including the
        stored compose source. It cannot be undone. To keep them, stop the stack instead.
      </p>
      {cluster.gitSources.named(name) && (
        <p>Its Git source is deleted too, with the variables and secret files that it stores.</p>
      )}
      <RemovalNotice services={servicesOfStack(stack.id).map(nameOf)} />
      {authLoss.question}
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
  const authLoss = useAuthLoss(removedServices(preview.data?.plan));
  const rollBack = async () => {
    const { deployed, restoredRevision } = await api.stacks.rollbackStack({
      stack,
      revision: preview.data?.restoredRevision,
      expectedRevision: preview.data?.plan?.revision,
      secrets,
      skipJobs,
    });
    await showRollout(deployed);
    return `Restoring revision ${restoredRevision} of ${stack}`;
  };
  return (
    <FormDialog
      title={`Roll back ${stack}?`}
      submitLabel="Roll back"
      wide
      destructive
      disabled={!preview.data || authLoss.blocks}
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
            {authLoss.question}
            {plan && <PlanView plan={plan} />}
          </>
        )}
      </Loaded>
    </FormDialog>
  );
}
