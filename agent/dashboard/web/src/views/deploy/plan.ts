import type { CallOptions } from "@connectrpc/connect";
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

/** Adds the objects that a plan or deploy leaves as they are to the options of its call. */
export function keeping(kept: ObjectDiff[], options: CallOptions = {}): CallOptions {
  const headers = new Headers(options.headers);
  if (kept.length > 0)
    headers.set("shoal-keep", kept.map(({ kind, name }) => `${kind}/${name}`).join(","));
  return { ...options, headers };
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
    const { plan, diagnostics } = await api.projects.planProject(
      { stack, project, options, reveal: true },
      keeping(kept),
    );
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
