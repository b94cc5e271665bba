// Chooses the source that a form edits, and finds how the running stack differs from it.

import { create } from "@bufbuild/protobuf";
import { api } from "@/api/client";
import {
  type ComposeProject,
  DiffAction,
  type ObjectDiff,
  ObjectDiffSchema,
  StackRolloutState,
} from "@/generated";
import { withReplicas } from "@/model/source/service";
import { cluster } from "@/state/cluster";
import type { Draft } from "@/views/deploy/draft";
import { planDraft } from "@/views/deploy/plan";

/** Maximum number of earlier revisions that are compared with the running stack. */
const MAX_CANDIDATES = 3;

/** Returns what a deploy would change, unless the cluster refuses it. */
async function changesOf(draft: Draft): Promise<ObjectDiff[] | undefined> {
  const planned = await planDraft(draft).catch(() => undefined);
  return planned?.plan?.changes;
}

async function isRunning(draft: Draft): Promise<boolean> {
  return (await changesOf(draft))?.length === 0;
}

/** Returns how the stack differs from an unedited source. Without a plan, only its drift is known. */
export async function differencesFrom(source: Draft): Promise<ObjectDiff[]> {
  const changes = await changesOf(source);
  if (changes) return changes;

  const drift = cluster.stacks.named(source.stack)?.drift ?? [];
  return drift
    .filter(({ uploaded }) => !uploaded)
    .map(({ kind, name, keys }) => {
      const fields = keys.map((path) => ({ path }));
      return create(ObjectDiffSchema, { kind, name, action: DiffAction.UPDATE, fields });
    });
}

/**
 * Returns the earlier revision whose source describes the running stack, if the `latest` does not.
 * The rollback of a service leaves the failed source in place, and a form for that service must not
 * deploy it again.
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

/** Writes each scale by hand into the source, so that a form for that service does not undo it. */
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
