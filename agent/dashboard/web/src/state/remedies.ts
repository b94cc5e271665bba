import type { Remedy } from "@/model/advice";
import { nameOf } from "@/model/objects";
import { deployRemedies } from "@/model/remedies";
import { cluster, stackNameOf, tasksOfService } from "./cluster";

/** Returns what the messages about a stack can recommend. Select from them with `quotedIn`. */
export function remediesOfStack(stack: string): Remedy[] {
  const services = cluster.services.list.filter((service) => stackNameOf(service) === stack);
  const tasks = services.flatMap(({ id }) => tasksOfService(id));
  return deployRemedies(stack, services.map(nameOf), tasks);
}
