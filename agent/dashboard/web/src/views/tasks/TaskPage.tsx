import { Health, type Task, TaskState } from "@/generated";
import { sentenceCase, shortId } from "@/model/format";
import { taskName } from "@/model/objects";
import { paths } from "@/model/paths";
import { cluster, stackOfTask } from "@/state/cluster";
import { taskStatus } from "@/state/status";
import { canManage, canReadLogs } from "@/state/user";
import { Tags } from "@/ui/Badge";
import { Properties, Property } from "@/ui/Card";
import { NotFound, Page } from "@/ui/Page";
import { Tabs } from "@/ui/Tabs";
import { NodeLink, Time } from "@/ui/text";
import { LogViewer } from "@/views/logs/LogViewer";
import { TerminalPanel } from "@/views/terminal/TerminalPanel";
import { TaskProblems } from "./TaskProblems";
import { TaskReason } from "./TaskReason";

export function TaskPage({ id, tab }: { id: string; tab?: string }) {
  const task = cluster.tasks.get(id);
  if (!task) return <NotFound what={`Task ${shortId(id)}`} />;
  const stack = stackOfTask(task);
  return (
    <Page
      title={taskName(task)}
      parent={{ label: task.serviceName, href: paths.service(task.serviceName) }}
      status={taskStatus(task)}
    >
      <Tabs
        base={paths.task(id)}
        selected={tab}
        tabs={{
          Overview: (
            <>
              <TaskProblems tasks={[task]} />
              <TaskProperties task={task} />
            </>
          ),
          Logs: canReadLogs(stack) && <LogViewer name={taskName(task)} source={{ task: id }} />,
          Terminal: canManage(stack) && <TerminalPanel tasks={[task]} />,
        }}
      />
    </Page>
  );
}

function TaskProperties({ task }: { task: Task }) {
  const { status } = task;
  return (
    <Properties>
      <Property name="ID">
        <code>{shortId(task.id)}</code>
      </Property>
      <Property name="Node">
        <NodeLink id={task.nodeId} />
      </Property>
      <Property name="Addresses">
        <Tags values={task.networks.map(({ address }) => address)} />
      </Property>
      <Property name="Created">
        <Time value={task.meta?.createdAt} />
      </Property>
      <Property name="Desired state">{sentenceCase(TaskState[task.desiredState])}</Property>
      <Property name="Health check">{sentenceCase(Health[status?.health ?? Health.NONE])}</Property>
      <Property name="Exit code">{status?.exitCode}</Property>
      <Property name="Details">
        <TaskReason task={task} />
      </Property>
    </Properties>
  );
}
