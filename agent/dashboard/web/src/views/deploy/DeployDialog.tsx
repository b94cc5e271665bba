import { useState } from "preact/hooks";
import { api } from "@/api/client";
import { DiffAction, type StackPlan } from "@/generated";
import { FormDialog } from "@/ui/Dialog";
import { Checkbox } from "@/ui/fields";
import { Notice } from "@/ui/states";
import type { Draft } from "./draft";
import { PlanView } from "./PlanView";
import { showRollout } from "./Rollout";

export function DeployDialog({
  draft,
  plan,
  onDeployed,
}: {
  draft: Draft;
  plan: StackPlan;
  onDeployed: () => void;
}) {
  const [removeMirrors, setRemoveMirrors] = useState(false);
  const unmirrored = plan.removedMirrors.join(", ");
  const deploy = async () => {
    const { deployed } = await api.projects.deployProject({
      stack: plan.stack,
      project: draft.project,
      options: { ...draft.options, expectedRevision: plan.revision, removeMirrors },
    });
    await showRollout(deployed);
    onDeployed();
    return `Deploying ${plan.stack}`;
  };
  const conflict =
    draft.baseRevision === 0n
      ? `A stack named ${plan.stack} already exists. This deploy changes it.`
      : `The stack has changed since you started editing revision ${draft.baseRevision}. This deploy overwrites those changes.`;
  return (
    <FormDialog
      title={`Plan for ${plan.stack}`}
      submitLabel="Deploy"
      wide
      destructive={plan.changes.some(({ action }) => action === DiffAction.REMOVE)}
      disabled={unmirrored !== "" && !removeMirrors}
      onSubmit={deploy}
    >
      {plan.revision !== draft.baseRevision && <Notice tone="warning">{conflict}</Notice>}
      {unmirrored && (
        <Checkbox
          label={`Remove the mirror of ${unmirrored}, which will no longer fail over`}
          checked={removeMirrors}
          onChange={() => setRemoveMirrors(!removeMirrors)}
        />
      )}
      <PlanView plan={plan} />
    </FormDialog>
  );
}
