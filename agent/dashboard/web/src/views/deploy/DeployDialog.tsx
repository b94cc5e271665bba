import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { Link } from "wouter-preact";
import { api } from "@/api/client";
import { useAction } from "@/api/hooks";
import { DiffAction, SecretChoice } from "@/generated";
import { describeDifferences, replacedDifferences } from "@/model/formScope";
import { paths } from "@/model/paths";
import { cluster } from "@/state/cluster";
import { isStopped } from "@/state/status";
import { FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { Checkbox, SelectField } from "@/ui/fields";
import { Notice, Notices } from "@/ui/states";
import { SourceChange } from "@/views/source/Patch";
import type { Draft } from "./draft";
import { PlanView } from "./PlanView";
import { keeping, type Planned, planDraft } from "./plan";
import { showRollout } from "./Rollout";

interface Props {
  planned: Planned;
  onDeployed?: () => void;
  /** Renders content above the plan. `replan` replaces the draft. */
  children?: (draft: Draft, replan: (draft: Draft) => void) => ComponentChildren;
}

/** Shows a plan, asks the questions that it raises, and deploys it. */
export function DeployDialog({ planned: initial, onDeployed, children }: Props) {
  const [draft, setDraft] = useState(initial.draft);
  const [planned, setPlanned] = useState(initial);
  const planning = useAction();
  const { plan, conflictingSecrets, kept } = planned;
  const stack = initial.plan?.stack ?? "";

  const replan = (changed: Draft) => {
    setDraft(changed);
    planning.run(async () => {
      const result = await planDraft(changed);
      setPlanned({ conflictingSecrets, ...result });
      setDraft(result.draft);
    });
  };
  const choose = (change: Partial<Draft["options"]>) =>
    replan({ ...draft, options: { ...draft.options, ...change } });
  const deploy: SubmitHandler = async (field, consent) => {
    const rollout = field("undo") ? { rollbackOnFailure: true } : undefined;
    const { deployed } = await api.projects.deployProject(
      {
        stack,
        project: draft.project,
        options: { ...draft.options, ...keeping(kept), expectedRevision: plan?.revision, rollout },
      },
      consent,
    );
    await showRollout(deployed);
    onDeployed?.();
    return `Deploying ${stack}`;
  };

  const stopped = (plan?.changes ?? [])
    .filter(({ kind, name, action }) => {
      const service =
        kind === "service" && action === DiffAction.UPDATE && cluster.services.named(name);
      return service && isStopped(service);
    })
    .map(({ name }) => name);
  const orphans = initial.plan?.orphanedServices.join(", ");
  const isOutdated = plan !== undefined && plan.revision !== draft.baseRevision;
  const replaced =
    draft.form && describeDifferences(replacedDifferences(draft.form, plan?.changes ?? []));
  return (
    <FormDialog
      title={`Plan for ${stack}`}
      submitLabel="Deploy"
      wide
      destructive={plan?.changes.some(({ action }) => action === DiffAction.REMOVE)}
      disabled={!plan || planned.draft !== draft}
      consequences={plan?.consequences}
      onSubmit={deploy}
    >
      {isOutdated && draft.baseRevision === 0n && (
        <Notice tone="warning">{`A stack named ${stack} already exists. This deploy changes it.`}</Notice>
      )}
      {isOutdated && draft.baseRevision > 0n && (
        <Notice
          tone="bad"
          title={`The stack has changed since you started from revision ${draft.baseRevision}`}
        >
          <p>
            The plan compares with revision {plan.revision}, and shows what you would overwrite.
          </p>
          <Checkbox key={plan.revision} label="Deploy it nevertheless" required />
        </Notice>
      )}
      {replaced && (
        <Notice tone="bad" title="This deploy also replaces changes that the source lacks">
          <p>{`Changed elsewhere: ${replaced}.`}</p>
          <p>
            To keep them, first make them in <Link href={paths.editor(stack)}>the editor</Link>.
          </p>
          <Checkbox key={replaced} label="Replace these changes" required />
        </Notice>
      )}
      {kept.length > 0 && (
        <Notice tone="neutral">
          {`This deploy leaves these differences from the source: ${describeDifferences(kept)}.`}
        </Notice>
      )}
      {cluster.gitSources.named(stack)?.suspension && (
        <Notice tone="warning">
          Syncing from Git is suspended. Resuming it undoes this change, unless you also commit it.
        </Notice>
      )}
      {stopped.length > 0 && !draft.options.keepStopped && (
        <Notice tone="warning">A deploy also starts stopped services: {stopped.join(", ")}</Notice>
      )}
      {children?.(draft, replan)}
      {draft.baseRevision > 0n && <SourceChange from={draft.baseProject} to={draft.project} />}
      {conflictingSecrets && (
        <SelectField
          label={`Secret ${conflictingSecrets}`}
          hint="It was rotated by hand, and the project has yet another value."
          value={String(draft.options.secrets)}
          onChange={(event) => choose({ secrets: Number(event.currentTarget.value) })}
        >
          <option value={SecretChoice.KEEP}>Keep the cluster's value</option>
          <option value={SecretChoice.REPLACE}>Use the project's value</option>
        </SelectField>
      )}
      {orphans && (
        <Checkbox
          label={`Also remove ${orphans}`}
          checked={draft.options.prune}
          onChange={() => choose({ prune: !draft.options.prune })}
        />
      )}
      <Notices tone="bad" messages={[planning.error]} />
      {plan ? (
        <PlanView plan={plan} />
      ) : (
        <Notices tone="bad" messages={planned.diagnostics.map(({ message }) => message)} />
      )}
      {Boolean(plan?.revision) && <Checkbox label="Roll back if the deploy fails" name="undo" />}
    </FormDialog>
  );
}
