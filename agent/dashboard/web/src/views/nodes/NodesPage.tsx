import { PlusIcon } from "lucide-preact";
import type { Node } from "@/generated";
import { formatResources } from "@/model/format";
import { nameOf } from "@/model/objects";
import { cluster, tasksOfNode } from "@/state/cluster";
import { isRunning, nodeRole, nodeStatus } from "@/state/status";
import { isAdmin, isLimitedViewer } from "@/state/user";
import { Badge } from "@/ui/Badge";
import { Card } from "@/ui/Card";
import { DialogButton } from "@/ui/Dialog";
import { Page } from "@/ui/Page";
import { Notice } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { NodeLink } from "@/ui/text";
import { UsageCharts } from "@/views/usage/UsageCharts";
import { AddNodeDialog } from "./AddNodeDialog";

const roles = (node: Node) => (node.edge ? `${nodeRole(node)}, edge` : nodeRole(node));

const COLUMNS: Column<Node>[] = [
  { title: "Name", cell: ({ id }) => <NodeLink id={id} /> },
  { title: "Status", cell: (node) => <Badge {...nodeStatus(node)} /> },
  { title: "Role", cell: roles },
  { title: "Address", cell: ({ status }) => status?.address },
  { title: "Resources", cell: ({ description }) => formatResources(description?.resources) },
  { title: "Version", cell: ({ description }) => description?.agentVersion },
  {
    title: "Running tasks",
    kind: "number",
    cell: ({ id }) => tasksOfNode(id).filter(isRunning).length,
  },
];

function UpgradeNotice() {
  const reported = cluster.nodes.list.map(({ description }) => description?.agentVersion);
  const versions = [...new Set(reported)].filter(Boolean).sort();
  if (versions.length < 2) return null;
  return (
    <Notice tone="warning" title={`The nodes run different versions: ${versions.join(", ")}`}>
      New cluster features activate when all managers have been upgraded. To finish the upgrade, run{" "}
      <code>ctl cluster upgrade</code> with the newer ctl.
    </Notice>
  );
}

export function NodesPage() {
  return (
    <Page
      title="Nodes"
      description="The hosts of the cluster."
      actions={
        isAdmin() && (
          <DialogButton variant="primary" icon={PlusIcon} dialog={<AddNodeDialog />}>
            Add node
          </DialogButton>
        )
      }
    >
      <UpgradeNotice />
      <Card>
        <Table
          rows={cluster.nodes.list}
          columns={COLUMNS}
          rowKey={({ id }) => id}
          searchText={(node) =>
            [
              nameOf(node),
              nodeStatus(node).label,
              roles(node),
              node.status?.address,
              ...Object.entries(node.spec?.labels ?? {}).map((label) => label.join("=")),
            ].join(" ")
          }
        />
      </Card>
      {!isLimitedViewer() && <UsageCharts />}
    </Page>
  );
}
