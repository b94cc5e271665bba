import type { Task } from "@/generated";

type Replica = Pick<Task, "id" | "serviceId" | "slot" | "nodeId">;

/** Returns the `chosen` task if it is among `running`, or else the task that has replaced it. */
export function currentTask<T extends Replica>(running: readonly T[], chosen: Replica) {
  // The tasks of a global service have no slot, and stay on their node.
  const isSameReplica = ({ serviceId, slot, nodeId }: Replica) =>
    serviceId === chosen.serviceId && slot === chosen.slot && (slot || nodeId === chosen.nodeId);
  return running.find(({ id }) => id === chosen.id) ?? running.find(isSameReplica);
}
