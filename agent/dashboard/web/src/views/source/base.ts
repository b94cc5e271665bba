// Chooses the source that a form edits.

import { api } from "@/api/client";
import { type ComposeProject, StackRolloutState } from "@/generated";
import { withReplicas } from "@/model/source/service";
import { cluster } from "@/state/cluster";
import type { Draft } from "@/views/deploy/draft";
import { planDraft } from "@/views/deploy/plan";

/** Maximum number of earlier revisions that are compared with the running stack. */
const MAX_CANDIDATES = 3;

async function isRunning(draft: Draft): Promise<boolean> {
  const planned = await planDraft(draft).catch(() => undefined);
  return planned?.plan?.changes.length === 0;
}

/**
 * Returns the earlier revision whose source describes the running stack, if the `latest` does not.
 * The rollback of a service leaves the failed source in place, and a form must not deploy it again.
 */
export async function rolledBackSource(latest: Draft) {
  const { stack, baseRevision } = latest;
  const { drift = [], rollout } = cluster.stacks.named(stack) ?? {};
  const mayDiffer =
    drift.some(({ uploaded }) => !uploaded) || rollout?.state === StackRolloutState.FAILED;
  if (!mayDiffer || (await isRunning(latest))) return undefined;

  for (let age = 1n; age <= MAX_CANDIDATES && age < baseRevision; age++) {
    const revision = baseRevision - age;
    const stored = await api.stacks.getStackRevision({ stack, revision }).catch(() => undefined);
    const project = stored?.project;
    if (project && (await isRunning({ ...latest, project }))) return { revision, project };
  }
  return undefined;
}

/** Writes each scale by hand into the source, so that a form does not undo it. */
export function withManualScales(stack: string, project: ComposeProject): ComposeProject {
  const scaled = (cluster.stacks.named(stack)?.drift ?? []).filter(
    ({ kind, keys, uploaded }) =>
      kind === "service" && !uploaded && keys.includes("deploy.replicas"),
  );
  const replicas = scaled.flatMap(({ name }): [string, number][] => {
    const service = cluster.services.named(name);
    const mode = service?.spec?.mode?.mode;
    return service && mode?.case === "replicated"
      ? [[service.shortName, Number(mode.value.replicas)]]
      : [];
  });
  return withReplicas(project, replicas);
}
