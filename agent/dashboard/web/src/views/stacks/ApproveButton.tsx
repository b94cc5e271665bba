import { CheckIcon } from "lucide-preact";
import { useState } from "preact/hooks";
import { api } from "@/api/client";
import { type Stack, UpdateHoldKind, UpdateState } from "@/generated";
import { nameOf } from "@/model/objects";
import { type LiveService, servicesOfStack } from "@/state/cluster";
import { isStopped } from "@/state/status";
import { DialogButton, FormDialog } from "@/ui/Dialog";
import { showRollout } from "@/views/deploy/Rollout";

function isHeldByCanary(service: LiveService): boolean {
  const update = service.update;
  const isUpdating = update?.state === UpdateState.UPDATING && !isStopped(service);
  return isUpdating && update.hold !== undefined && update.hold.kind !== UpdateHoldKind.SUSPICION;
}

/** Ends the stack's canaries. Shows nothing if it has none. */
export function ApproveButton({ stack }: { stack: Stack }) {
  const services = servicesOfStack(stack.id).filter(isHeldByCanary).map(nameOf);
  if (services.length === 0) return null;
  return (
    <DialogButton icon={CheckIcon} dialog={<ApproveDialog stack={stack} services={services} />}>
      Approve
    </DialogButton>
  );
}

function ApproveDialog({ stack, services }: { stack: Stack; services: string[] }) {
  const name = nameOf(stack);
  // A deploy while the dialog is open must not get this approval.
  const [expectedRevision] = useState(stack.revision);
  const approve = async () => {
    const { deployed } = await api.stacks.approveStack({ stack: name, expectedRevision });
    await showRollout(deployed);
    return `Approved the canary of ${name}`;
  };
  return (
    <FormDialog title={`Approve the canary of ${name}?`} submitLabel="Approve" onSubmit={approve}>
      <p>
        This updates the remaining tasks of {services.join(", ")}, and then the services that wait
        for them.
      </p>
    </FormDialog>
  );
}
