import type { Task } from "@/generated";
import { taskReason } from "@/state/status";
import { Message } from "@/ui/text";

/** Why a task is in its state, with a link for the remedy of its error. */
export function TaskReason({ task }: { task: Task }) {
  const remedy = task.status?.remedy;
  return <Message text={taskReason(task)} remedies={remedy ? [remedy] : []} shared />;
}
