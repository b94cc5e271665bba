import { cluster } from "@/state/cluster";
import { Notice } from "@/ui/states";

/** Lists the changes that a deploy would undo. The editor's source includes its earlier edits. */
export function Drift({ stack, inEditor }: { stack: string; inEditor?: boolean }) {
  const drift = cluster.stacks
    .named(stack)
    ?.drift.filter(({ uploaded }) => !(inEditor && uploaded));
  if (!drift?.length) return null;
  const source = inEditor ? "this source" : "the original compose files";
  return (
    <Notice tone="warning" title={`Deploying ${source} would undo these changes`}>
      {drift.map(({ description }) => (
        <div key={description}>{description}</div>
      ))}
    </Notice>
  );
}
