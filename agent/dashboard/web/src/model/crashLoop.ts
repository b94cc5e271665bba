// Tells a crash loop from the alert that outlasts it. The leader resolves the alert only after a
// healthy minute, even if a deploy or a rollback has replaced the failing tasks.

import { type Alert, AlertCondition, type Task, TaskState } from "@/generated";

/**
 * Returns whether `alert` is about a crash loop that none of the service's current `tasks` is part
 * of. Every replacement of a task that has exited counts at least one failure, even in a slow loop.
 */
export function isPastCrashLoop(alert: Alert, tasks: readonly Task[]): boolean {
  const runsWithoutFailure = (task: Task) =>
    task.status?.state === TaskState.RUNNING && task.failures === 0;
  return (
    alert.condition === AlertCondition.CRASH_LOOP &&
    tasks.length > 0 &&
    tasks.every(runsWithoutFailure)
  );
}
