import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import type { NodeUsage } from "@/generated";
import { formatBytes, plural } from "@/model/format";
import { Card } from "@/ui/Card";
import { Meter } from "@/ui/Meter";
import { Loaded, MissingNodes } from "@/ui/states";
import { usageInterval } from "./polling";

/** Shows the used and the total resources of one node, or of all nodes. */
export function Capacity({ node }: { node?: string }) {
  const query = useQuery((options) => api.stats.getUsage({ node }, options), [node], {
    intervalMs: usageInterval(),
  });
  return (
    <Card title="Capacity">
      <Loaded query={query}>
        {({ nodes, nodeErrors }) => (
          <>
            <CapacityMeters nodes={nodes} />
            <MissingNodes errors={nodeErrors} />
          </>
        )}
      </Loaded>
    </Card>
  );
}

function CapacityMeters({ nodes }: { nodes: NodeUsage[] }) {
  const sum = (value: (node: NodeUsage) => number | bigint | undefined) =>
    nodes.reduce((total, node) => total + Number(value(node) ?? 0), 0);
  const cores = sum((node) => node.usage?.cpuCores);
  const cpus = sum((node) => node.cpus);
  return (
    <div class="card-body">
      <Meter
        label="CPU"
        value={cores}
        max={cpus}
        detail={`${cores.toFixed(1)} of ${plural(cpus, "core")}`}
      />
      <BytesMeter
        label="Memory"
        value={sum((node) => node.usage?.memoryBytes)}
        max={sum((node) => node.memoryTotalBytes)}
      />
      <BytesMeter
        label="Disk"
        value={sum((node) => node.usage?.diskBytes)}
        max={sum((node) => node.diskTotalBytes)}
      />
    </div>
  );
}

function BytesMeter(props: { label: string; value: number; max: number }) {
  return <Meter {...props} detail={`${formatBytes(props.value)} of ${formatBytes(props.max)}`} />;
}
