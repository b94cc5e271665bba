import { LayersIcon } from "lucide-preact";
import { Link } from "wouter-preact";
import type { RouteStatus, Stack } from "@/generated";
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
import { CatalogButton, DeployButton } from "@/views/deploy/DeployButton";
import { GitSummary, gitStatus, UndeployedSources } from "@/views/git/summary";
import { RouteLink, useRoutes } from "@/views/ingress/RouteTable";

const MAX_URLS = 3;

function taskCounts(stack: Stack): string {
  const services = servicesOfStack(stack.id);
  const sum = (count: "running" | "desired") =>
    services.reduce((total, { counts }) => total + counts[count], 0n);
  return `${sum("running")} / ${sum("desired")}`;
}

function gitLabel(stack: Stack): string | undefined {
  const source = cluster.gitSources.named(nameOf(stack));
  return source && gitStatus(source).label;
}

function Addresses({ stack, routes }: { stack: Stack; routes: RouteStatus[] }) {
  const urls = routes.filter((route) => route.stack === nameOf(stack)).map(({ url }) => url);
  const ports = servicesOfStack(stack.id).flatMap((service) => service.ports.map(formatPort));
  return (
    <div>
      {urls.slice(0, MAX_URLS).map((url) => (
        <div key={url}>
          <RouteLink url={url} />
        </div>
      ))}
      {urls.length > MAX_URLS && <small>and {urls.length - MAX_URLS} more</small>}
      <Tags values={ports} />
    </div>
  );
}

const columnsOf = (routes: RouteStatus[]): Column<LiveStack>[] => [
  {
    title: "Name",
    cell: (stack) => <Link href={paths.stack(nameOf(stack))}>{nameOf(stack)}</Link>,
  },
  { title: "Status", cell: (stack) => <Badge {...stackStatus(stack)} /> },
  { title: "Services", cell: ({ id }) => servicesOfStack(id).length },
  { title: "Tasks", cell: taskCounts },
  {
    title: "URLs and ports",
    kind: "text",
    cell: (stack) => <Addresses stack={stack} routes={routes} />,
    sortKey: (stack) => routes.find((route) => route.stack === nameOf(stack))?.url,
  },
  { title: "Revision", cell: ({ revision }) => `#${revision}` },
  {
    title: "Git",
    cell: (stack) => <GitSummary stack={nameOf(stack)} />,
    sortKey: gitLabel,
  },
  {
    title: "Drift by",
    cell: ({ drift }) => <Tags values={[...new Set(drift.map(({ user }) => user))]} />,
  },
  { title: "Updated", cell: ({ meta }) => <Time value={meta?.updatedAt} /> },
];

export function StacksPage() {
  const routes = useRoutes().data?.routes ?? [];
  const empty = (
    <Empty icon={LayersIcon} title="No stacks yet" action={<CatalogButton />}>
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
          columns={columnsOf(routes)}
          rowKey={({ id }) => id}
          searchText={nameOf}
          empty={empty}
        />
      </Card>
    </Page>
  );
}
