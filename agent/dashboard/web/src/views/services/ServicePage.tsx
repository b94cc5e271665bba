import { UpdateState } from "@/generated";
import { sentenceCase } from "@/model/format";
import { hasRoutes } from "@/model/objects";
import { paths } from "@/model/paths";
import { describeProgress } from "@/model/progress";
import { cluster, type LiveService, stackNameOf, tasksOfService } from "@/state/cluster";
import { now } from "@/state/page";
import { isCurrent, isJob, serviceStatus } from "@/state/status";
import { canEdit, canManage, canReadLogs } from "@/state/user";
import { Card } from "@/ui/Card";
import { Meter } from "@/ui/Meter";
import { NotFound, Page } from "@/ui/Page";
import { Tabs } from "@/ui/Tabs";
import { Message, Time } from "@/ui/text";
import { AlertNotices } from "@/views/alerts/AlertList";
import { JobRuns } from "@/views/alerts/archive";
import { TrafficNotices } from "@/views/deploy/TrafficNotices";
import { EventTable } from "@/views/events/EventTable";
import { ImageUpdates } from "@/views/images/ImageUpdates";
import { RouteCard } from "@/views/ingress/RouteTable";
import { LogViewer } from "@/views/logs/LogViewer";
import { LazyServiceForms } from "@/views/source/forms";
import { TaskProblems } from "@/views/tasks/TaskProblems";
import { TaskTable } from "@/views/tasks/TaskTable";
import { TerminalPanel } from "@/views/terminal/TerminalPanel";
import { Metrics } from "@/views/usage/Metrics";
import { UsageCharts } from "@/views/usage/UsageCharts";
import { ClosedPorts } from "./ClosedPorts";
import { ServiceSettings, ServiceSummaryCard } from "./details";
import { ServiceActions } from "./ServiceActions";

export function ServicePage({ name, tab }: { name: string; tab?: string }) {
  const service = cluster.services.named(name);
  if (!service) return <NotFound what={`Service ${name}`} />;
  const stack = stackNameOf(service);
  const tasks = tasksOfService(service.id);
  const routed = hasRoutes(service) ? { stack } : undefined;

  const parent = stack
    ? { label: stack, href: paths.stack(stack) }
    : { label: "Services", href: "/services" };
  const overview = (
    <>
      <AlertNotices id={service.id} />
      <UpdateProgress service={service} />
      <TrafficNotices services={[service]} />
      <ClosedPorts of={{ service: service.id }} services={[service]} />
      <TaskProblems tasks={tasks.filter(isCurrent)} />
      <ServiceSummaryCard service={service} />
      <TaskTable tasks={tasks} />
      <ImageUpdates stack={stack} service={name} />
      {routed && <RouteCard stack={stack} service={name} />}
      <UsageCharts service={name} />
    </>
  );
  return (
    <Page
      title={name}
      parent={parent}
      status={serviceStatus(service)}
      actions={canManage(stack) && !service.removing && <ServiceActions service={service} />}
    >
      <Tabs
        base={paths.service(name)}
        selected={tab}
        tabs={{
          Overview: overview,
          Runs: isJob(service) && <JobRuns name={name} />,
          Metrics: <Metrics stack={stack} service={service} services={[service]} />,
          Logs: canReadLogs(stack) && (
            <LogViewer name={name} source={{ service: name }} routed={routed} />
          ),
          Terminal: canManage(stack) && <TerminalPanel tasks={tasks} />,
          Settings: (
            <>
              {stack && canEdit(stack) && <LazyServiceForms service={service} />}
              <ServiceSettings service={service} />
            </>
          ),
          Events: <EventTable about={{ service: [name] }} />,
        }}
      />
    </Page>
  );
}

function UpdateProgress({ service: { update, counts } }: { service: LiveService }) {
  if (
    !update ||
    [UpdateState.NONE, UpdateState.COMPLETED, UpdateState.ROLLED_BACK].includes(update.state)
  )
    return null;
  const paused =
    update.state === UpdateState.PAUSED || update.state === UpdateState.ROLLBACK_PAUSED;
  const progress = { ...counts, up: counts.updated, nextStartAt: update.nextStartAt };
  return (
    <Card
      title="Rollout"
      padded
      actions={
        <small>
          Started <Time value={update.startedAt} />
        </small>
      }
    >
      <Meter
        label={sentenceCase(UpdateState[update.state])}
        detail={describeProgress(progress, now.value)}
        value={Number(counts.updated)}
        max={Number(counts.desired)}
        tone={paused ? "warning" : "busy"}
      />
      {update.message && (
        <p>
          <Message text={update.message} />
        </p>
      )}
    </Card>
  );
}
