import { api } from "@/api/client";
import { errorInfo } from "@/api/errors";
import { ErrorReason, type ProjectDiagnostic, SecretChoice, type StackPlan } from "@/generated";
import type { Draft } from "./draft";

export interface Planned {
  draft: Draft;
  /** Unset if `diagnostics` has errors. */
  plan?: StackPlan;
  diagnostics: ProjectDiagnostic[];
  /** The secrets that have changed both in the cluster and in the draft. */
  conflictingSecrets?: string;
}

/** Plans a deploy. Conflicting secrets keep the cluster's value until the user decides otherwise. */
export async function planDraft(draft: Draft): Promise<Planned> {
  const { stack, project, options } = draft;
  try {
    const { plan, diagnostics } = await api.projects.planProject({
      stack,
      project,
      options,
      reveal: true,
    });
    return { draft, plan, diagnostics };
  } catch (error) {
    const { reason, name } = errorInfo(error);
    if (reason !== ErrorReason.SECRET_CONFLICT || options.secrets) throw error;
    const planned = await planDraft({
      ...draft,
      options: { ...options, secrets: SecretChoice.KEEP },
    });
    return { ...planned, conflictingSecrets: name };
  }
}
