// Derives remedies from state, for the messages that the API sends without any.

import { type Finding, HostCheck, RemedyKind, type Task } from "@/generated";
import { quotedIn, type Remedy } from "./advice";

/** Mirrors `RemedyKind::of` in the API's crate. */
function remedy(kind: RemedyKind, subcommand: string, name = ""): Remedy {
  return { kind, name, command: `ctl ${subcommand} ${name}`.trimEnd() };
}

/** Returns what a task's node recommends, or how to free it from the node that has its volume. */
export function taskRemedies({ status, spec }: Task): Remedy[] {
  if (status?.remedy) return [status.remedy];

  const moves = (spec?.container?.mounts ?? []).map(({ source }) => ({
    kind: RemedyKind.MOVE_VOLUME,
    name: source,
    command: `ctl volume move ${source} --to NODE`,
  }));
  return quotedIn(status?.error ?? "", moves);
}

/** Returns what a plan, a rollout or a sync can recommend for a stack and its services. */
export function deployRemedies(stack: string, services: string[], tasks: Task[]): Remedy[] {
  return [
    remedy(RemedyKind.SET_BACKUP_POLICY, "backup policy set"),
    remedy(RemedyKind.NODE_CHECKS, "node check"),
    remedy(RemedyKind.NODES, "node ls"),
    remedy(RemedyKind.ROLL_BACK_STACK, "stack rollback", stack),
    remedy(RemedyKind.SYNC_SOURCE, "stack sync", stack),
    remedy(RemedyKind.RESUME_SOURCE, "stack source resume", stack),
    remedy(RemedyKind.GIT_SOURCE, "stack source inspect", stack),
    ...services.flatMap(serviceRemedies),
    ...tasks.flatMap(taskRemedies),
  ];
}

function serviceRemedies(service: string): Remedy[] {
  return [
    remedy(RemedyKind.ROLL_BACK_SERVICE, "service rollback", service),
    remedy(RemedyKind.START_SERVICE, "service start", service),
    remedy(RemedyKind.RESTART_SERVICE, "service restart", service),
    remedy(RemedyKind.RUN_JOB, "service update --force", service),
    remedy(RemedyKind.RETRY_IMAGE, "image updates apply --retry", service),
  ];
}

const CHECK_REMEDIES: Partial<Record<HostCheck, Remedy[]>> = {
  [HostCheck.DISK]: [
    { ...remedy(RemedyKind.PRUNE_IMAGES, "system prune"), commandNote: '"ctl system df" and ' },
  ],
  [HostCheck.NETWORK]: [remedy(RemedyKind.CHECK_PATHS, "network check")],
};

/** Returns what the fix of a host's finding recommends. */
export function findingRemedies({ check, fix }: Finding): Remedy[] {
  return quotedIn(fix, CHECK_REMEDIES[check] ?? []);
}
