import { useState } from "preact/hooks";
import { navigate } from "wouter-preact/use-browser-location";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import type { Stack } from "@/generated";
import { nameOf } from "@/model/objects";
import { servicesOfStack } from "@/state/cluster";
import { FormDialog } from "@/ui/Dialog";
import { InputField } from "@/ui/fields";
import { Loaded } from "@/ui/states";
import { PlanView, RemovalNotice } from "@/views/deploy/PlanView";
import { showRollout } from "@/views/deploy/Rollout";

export function RemoveStackDialog({ stack }: { stack: Stack }) {
  const name = nameOf(stack);
  const [typed, setTyped] = useState("");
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
      disabled={typed !== name}
      onSubmit={remove}
    >
      <p>
        This deletes the stack's containers, networks, secrets, configs and revisions, including the
        stored compose source. It cannot be undone. To keep them, stop the stack instead.
      </p>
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
  const preview = useQuery(
    (options) => api.stacks.rollbackStack({ stack, revision, dryRun: true, reveal: true }, options),
    [stack, revision],
  );
  const rollBack = async () => {
    const { deployed, restoredRevision } = await api.stacks.rollbackStack({
      stack,
      revision: preview.data?.restoredRevision,
      expectedRevision: preview.data?.plan?.revision,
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
      disabled={!preview.data}
      onSubmit={rollBack}
    >
      <Loaded query={preview}>
        {({ plan, restoredRevision }) => (
          <>
            <p>
              This restores the services, images, secrets and configs of revision {restoredRevision}
              . Data in volumes is not rolled back.
            </p>
            {plan && <PlanView plan={plan} />}
          </>
        )}
      </Loaded>
    </FormDialog>
  );
}
