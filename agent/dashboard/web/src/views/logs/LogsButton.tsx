import { paths } from "@/model/paths";
import { cluster, stackNameOf } from "@/state/cluster";
import { canReadLogs } from "@/state/user";
import { LinkButton } from "@/ui/Button";
import { rangeQuery } from "@/ui/TimeRange";

/** How far before a failure the search for its cause starts. */
export const LEAD_TIME_MS = 10 * 60_000;

interface LogsButtonProps {
  service?: string;
  /** The stack, whose logs include those of its removed services. */
  stack?: string;
  since: number;
  until: number;
}

/** Links to the logs of a period, if they still exist and the user may read them. */
export function LogsButton({ service = "", stack = "", since, until }: LogsButtonProps) {
  const live = cluster.services.named(service);
  if (!live && !cluster.stacks.named(stack)) return null;
  if (!canReadLogs(live ? stackNameOf(live) : stack)) return null;
  const page = live ? paths.service(service) : paths.stack(stack);
  return (
    <LinkButton variant="quiet" href={`${page}/logs${rangeQuery(since, until)}`}>
      Logs
    </LinkButton>
  );
}
