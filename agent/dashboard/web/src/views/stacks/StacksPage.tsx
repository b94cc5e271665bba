import { LayersIcon } from "lucide-preact";
import { Link } from "wouter-preact";
import type { Stack } from "@/generated";
import { formatPort } from "@/model/format";
import { nameOf } from "@/model/objects";
import { paths } from "@/model/paths";
import { cluster, type LiveStack, servicesOfStack } from "@/state/cluster";
import { stackStatus } from "@/state/status";
import { Badge, Tags } from "@/ui/Badge";
import { Card } from "@/ui/Card";
import { Page } from "@/ui/Page";
import { Empty } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { Time } from "@/ui/text";
import { DeployButton } from "@/views/deploy/DeployButton";
import { gitBadge, UndeployedSources } from "@/views/git/summary";

function taskCounts(stack: Stack): string {
  const services = servicesOfStack(stack.id);
  const sum = (count: "running" | "desired") =>
    services.reduce((total, { counts }) => total + counts[count], 0n);
  return `${sum("running")} / ${sum("desired")}`;
}

const COLUMNS: Column<LiveStack>[] = [
  {
    title: "Name",
    cell: (stack) => <Link href={paths.stack(nameOf(stack))}>{nameOf(stack)}</Link>,
  },
  { title: "Status", cell: (stack) => <Badge {...stackStatus(stack)} /> },
  { title: "Services", cell: ({ id }) => servicesOfStack(id).length },
  { title: "Tasks", cell: taskCounts },
  {
    title: "Published ports",
    cell: ({ id }) => (
      <Tags values={servicesOfStack(id).flatMap(({ ports }) => ports.map(formatPort))} />
    ),
  },
  { title: "Revision", cell: ({ revision }) => `#${revision}` },
  { title: "Git", cell: (stack) => gitBadge(nameOf(stack)) },
  {
    title: "Drift by",
    cell: ({ drift }) => <Tags values={[...new Set(drift.map(({ user }) => user))]} />,
  },
  { title: "Updated", cell: ({ meta }) => <Time value={meta?.updatedAt} /> },
];

export function StacksPage() {
  const empty = (
    <Empty icon={LayersIcon} title="No stacks yet">
      A stack is an application that is deployed from compose files or from Git.
    </Empty>
  );
  return (
    <Page
      title="Stacks"
      description="Applications deployed from compose files."
      actions={<DeployButton />}
    >
      <UndeployedSources />
      <Card>
        <Table
          rows={cluster.stacks.list}
          columns={COLUMNS}
          rowKey={({ id }) => id}
          searchText={nameOf}
          empty={empty}
        />
      </Card>
    </Page>
  );
}
