import { ContainerIcon } from "lucide-preact";
import { Link } from "wouter-preact";
import { ContainerStatus, type ContainerSummary, Health } from "@/generated";
import { formatPort, sentenceCase, shortenDigests, shortImage } from "@/model/format";
import { paths } from "@/model/paths";
import { hasRecentOomKill, type Status } from "@/state/status";
import { Badge, Tags } from "@/ui/Badge";
import { Card } from "@/ui/Card";
import { Empty, Loaded, MissingNodes } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { NodeLink, Time } from "@/ui/text";
import { useStandaloneContainers } from "./query";

export function containerStatus({ state }: ContainerSummary): Status {
  const label = sentenceCase(state && ContainerStatus[state.status]);
  switch (state?.status) {
    case ContainerStatus.RUNNING:
      if (state.health === Health.UNHEALTHY) return { tone: "bad", label: "Unhealthy" };
      return hasRecentOomKill(state.oomKills)
        ? { tone: "warning", label: "OOM kill" }
        : { tone: "good", label };
    case ContainerStatus.RESTARTING:
      return { tone: "warning", label };
    case ContainerStatus.EXITED:
      // Release 0.3 has recorded only the flag.
      return (state.oomKills?.causedExit ?? state.oomKilled)
        ? { tone: "bad", label: "Out of memory" }
        : { tone: state.exitCode ? "warning" : "neutral", label: `${label} (${state.exitCode})` };
    default:
      return { tone: "neutral", label };
  }
}

const COLUMNS: Column<ContainerSummary>[] = [
  {
    title: "Name",
    cell: ({ name, nodeName }) => <Link href={paths.container(nodeName, name)}>{name}</Link>,
  },
  { title: "Status", cell: (container) => <Badge {...containerStatus(container)} /> },
  { title: "Node", cell: ({ nodeId }) => <NodeLink id={nodeId} /> },
  { title: "Image", kind: "text", cell: ({ image }) => shortenDigests(shortImage(image)) },
  { title: "Ports", cell: ({ ports }) => <Tags values={ports.map(formatPort)} /> },
  { title: "Created", cell: ({ createdAt }) => <Time value={createdAt} /> },
];

export function ContainerTable({ node }: { node?: string }) {
  const query = useStandaloneContainers(node);
  return (
    <Card>
      <Loaded query={query}>
        {({ containers, nodeErrors }) => (
          <>
            <Table
              rows={containers}
              columns={COLUMNS}
              rowKey={({ id }) => id}
              searchText={(row) =>
                [row.name, row.image, row.nodeName, containerStatus(row).label].join(" ")
              }
              empty={<Empty icon={ContainerIcon} title="No standalone containers" />}
            />
            <MissingNodes errors={nodeErrors} />
          </>
        )}
      </Loaded>
    </Card>
  );
}
