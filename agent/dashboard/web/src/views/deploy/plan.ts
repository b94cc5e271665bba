import { api } from "@/api/client";
import { errorInfo } from "@/api/errors";
import {
  ErrorReason,
  type ObjectDiff,
  type ProjectDiagnostic,
  SecretChoice,
  type StackPlan,
} from "@/generated";
import { keptDifferences } from "@/model/formScope";
import type { Draft } from "./draft";

export interface Planned {
  draft: Draft;
  /** Unset if `diagnostics` has errors. */
  plan?: StackPlan;
  diagnostics: ProjectDiagnostic[];
  /** The secrets that have changed both in the cluster and in the draft. */
  conflictingSecrets?: string;
  /** The differences from the source that the deploy leaves as they are. */
  kept: ObjectDiff[];
}

/** Returns the options with which a plan or deploy leaves the `kept` objects as they are. */
export function keeping(kept: ObjectDiff[]) {
  const names = (wanted: string) =>
    kept.filter(({ kind }) => kind === wanted).map(({ name }) => name);
  return { keepServices: names("service"), keepConfigs: names("config") };
}

/** Plans a deploy. That of a form has only the objects that the form's edit changes. */
export async function planDraft(draft: Draft): Promise<Planned> {
  const whole = await planKeeping(draft, []);
  const kept = draft.form ? keptDifferences(draft.form, whole.plan?.changes ?? []) : [];
  return kept.length > 0 ? planKeeping(draft, kept) : whole;
}

/** Conflicting secrets keep the cluster's value until the user decides otherwise. */
async function planKeeping(draft: Draft, kept: ObjectDiff[]): Promise<Planned> {
  const { stack, project, options } = draft;
  try {
    const { plan, diagnostics } = await api.projects.planProject({
      stack,
      project,
      options: { ...options, ...keeping(kept) },
      reveal: true,
    });
    return { draft, plan, diagnostics, kept };
  } catch (error) {
    const { reason, name } = errorInfo(error);
    if (reason !== ErrorReason.SECRET_CONFLICT || options.secrets) throw error;
    const planned = await planKeeping(
      { ...draft, options: { ...options, secrets: SecretChoice.KEEP } },
      kept,
    );
    return { ...planned, conflictingSecrets: name };
  }
}
