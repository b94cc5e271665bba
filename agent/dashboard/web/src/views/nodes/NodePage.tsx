import { type Node, NodeState } from "@/generated";
import { formatResources } from "@/model/format";
import { paths } from "@/model/paths";
import { cluster, tasksOfNode } from "@/state/cluster";
import { nodeRole, nodeStatus } from "@/state/status";
import { isAdmin, isLimitedViewer } from "@/state/user";
import { Labels } from "@/ui/Badge";
import { Properties, Property } from "@/ui/Card";
import { NotFound, Page } from "@/ui/Page";
import { Notices } from "@/ui/states";
import { Tabs } from "@/ui/Tabs";
import { AlertNotices } from "@/views/alerts/AlertList";
import { ContainerTable } from "@/views/containers/ContainerTable";
import { EventTable } from "@/views/events/EventTable";
import { TaskTable } from "@/views/tasks/TaskTable";
import { Capacity } from "@/views/usage/Capacity";
import { UsageCharts } from "@/views/usage/UsageCharts";
import { NodeActions } from "./NodeActions";
import { NodeFindings } from "./NodeFindings";
import { NodeVolumes } from "./NodeVolumes";

export function NodePage({ name, tab }: { name: string; tab?: string }) {
  const node = cluster.nodes.named(name);
  if (!node) return <NotFound what={`Node ${name}`} />;
  const hasUsage = node.status?.state === NodeState.READY && !isLimitedViewer();
  const conflicts =
    node.status?.portConflicts.map(
      ({ port, holder }) => `Published port ${port} is in use by ${holder || "another process"}.`,
    ) ?? [];

  const overview = (
    <>
      <AlertNotices id={node.id} />
      <Notices
        tone="warning"
        messages={[
          node.status?.unschedulableReason?.message,
          node.status?.encryption?.error,
          ...conflicts,
        ]}
      />
      <NodeProperties node={node} />
      {hasUsage && <Capacity node={node.id} />}
      <TaskTable tasks={tasksOfNode(node.id)} />
      {hasUsage && <UsageCharts node={node.id} />}
    </>
  );
  return (
    <Page
      title={name}
      parent={{ label: "Nodes", href: "/nodes" }}
      status={nodeStatus(node)}
      actions={isAdmin() && <NodeActions node={node} />}
    >
      <Tabs
        base={paths.node(name)}
        selected={tab}
        tabs={{
          Overview: overview,
          Checks: <NodeFindings key={node.id} node={node} />,
          Containers: <ContainerTable node={node.id} />,
          Volumes: <NodeVolumes node={node.id} />,
          Events: <EventTable about={{ node: [name] }} />,
        }}
      />
    </Page>
  );
}

function NodeProperties({ node }: { node: Node }) {
  const { description } = node;
  return (
    <Properties>
      <Property name="Role">{nodeRole(node)}</Property>
      {node.edge !== undefined && <Property name="Edge node">{node.edge ? "Yes" : "No"}</Property>}
      <Property name="Address">{node.status?.address}</Property>
      <Property name="Overlay address">{node.overlayAddress}</Property>
      <Property name="Resources">{formatResources(description?.resources)}</Property>
      <Property name="Reserved by tasks">{formatResources(node.reserved)}</Property>
      <Property name="Host addresses">{node.status?.hostAddresses.join(", ")}</Property>
      <Property name="Operating system">{description?.operatingSystem}</Property>
      <Property name="Kernel">
        {description?.kernelVersion} {description?.platform?.architecture}
      </Property>
      <Property name="Agent version">{description?.agentVersion}</Property>
      <Property name="Protocol version">{description?.protocol}</Property>
      <Property name="Labels">
        <Labels labels={{ ...description?.labels, ...node.spec?.labels }} />
      </Property>
    </Properties>
  );
}
