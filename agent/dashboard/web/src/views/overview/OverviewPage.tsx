import { LibraryIcon } from "lucide-preact";
import { Link } from "wouter-preact";
import { api } from "@/api/client";
import { type Query, useQuery } from "@/api/hooks";
import type { GetClusterStatusResponse } from "@/generated";
import { formatNumber } from "@/model/format";
import { cluster } from "@/state/cluster";
import {
  alertStatus,
  byUrgency,
  isCurrent,
  isProblem,
  nodeStatus,
  type Status,
  serviceStatus,
  stackStatus,
  taskStatus,
} from "@/state/status";
import { canDeploy, isLimitedViewer } from "@/state/user";
import { Card } from "@/ui/Card";
import { Page } from "@/ui/Page";
import { Empty } from "@/ui/states";
import { AlertList } from "@/views/alerts/AlertList";
import { CatalogButton, DeployButton } from "@/views/deploy/DeployButton";
import { Operations } from "@/views/operations/Operations";
import { Capacity } from "@/views/usage/Capacity";
import { NodeMap } from "./NodeMap";
import { Protection } from "./Protection";
import { RecentDeploys } from "./RecentDeploys";
import { RecoveryNotice } from "./RecoveryNotice";

const MAX_ALERTS = 4;

/** Returns the cluster's health, or nothing while it is unknown whether its data is protected. */
function health(statuses: Status[], { data }: Query<GetClusterStatusResponse>): Status | undefined {
  const [worst] = statuses.filter(isProblem).sort(byUrgency);
  if (worst) return { tone: worst.tone, label: "Needs attention" };
  if (!data) return undefined;
  return data.findings.length > 0
    ? { tone: "warning", label: "Not fully protected" }
    : { tone: "good", label: "Healthy" };
}

export function OverviewPage() {
  const alerts = cluster.alerts.list;
  const nodes = cluster.nodes.list.map(nodeStatus);
  const services = cluster.services.list.map(serviceStatus);
  const statuses = [...alerts.map(alertStatus), ...nodes, ...services];
  const report = useQuery((options) => api.alerts.getClusterStatus({}, options), [], {
    live: true,
  });

  return (
    <Page title="Overview" status={health(statuses, report)} actions={<DeployButton />}>
      <RecoveryNotice recovery={report.data?.recovery} />
      {services.length === 0 && canDeploy() && (
        <Card>
          <Empty icon={LibraryIcon} title="Install an application" action={<CatalogButton />}>
            Choose one from the catalog, or deploy your own compose file or Git repository.
          </Empty>
        </Card>
      )}
      <div class="tiles">
        <Tile title="Nodes" href="/nodes" statuses={nodes} />
        <Tile title="Stacks" href="/stacks" statuses={cluster.stacks.list.map(stackStatus)} />
        <Tile title="Services" href="/services" statuses={services} />
        <Tile
          title="Tasks"
          href="/services"
          statuses={cluster.tasks.list.filter(isCurrent).map(taskStatus)}
        />
      </div>
      <Operations />
      <div class="split">
        <div class="column">
          <Card
            title="Active alerts"
            actions={
              alerts.length > MAX_ALERTS ? (
                <Link href="/alerts">Show all {alerts.length}</Link>
              ) : (
                <Link href="/alerts/history">Past alerts</Link>
              )
            }
          >
            <AlertList alerts={alerts} limit={MAX_ALERTS} />
          </Card>
          {!isLimitedViewer() && <Protection report={report} />}
          <NodeMap />
        </div>
        <div class="column">
          {!isLimitedViewer() && <Capacity />}
          <RecentDeploys />
        </div>
      </div>
    </Page>
  );
}

function summarize(statuses: Status[]): Status {
  const problems = statuses.filter(isProblem).sort(byUrgency);
  const busy = statuses.filter(({ tone }) => tone === "busy").length;
  if (problems[0])
    return { tone: problems[0].tone, label: `${formatNumber(problems.length)} with problems` };
  if (busy > 0) return { tone: "busy", label: `${formatNumber(busy)} in progress` };
  return statuses.length > 0
    ? { tone: "good", label: "All healthy" }
    : { tone: "neutral", label: "None yet" };
}

function Tile({ title, href, statuses }: { title: string; href: string; statuses: Status[] }) {
  const { tone, label } = summarize(statuses);
  return (
    <Link class="card tile" href={href} data-tone={tone}>
      {title}
      <strong>{formatNumber(statuses.length)}</strong>
      <small>{label}</small>
    </Link>
  );
}
