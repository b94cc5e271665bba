import { ContainerIcon, SquareTerminalIcon } from "lucide-preact";
import { useState } from "preact/hooks";
import { Link } from "wouter-preact";
import type { Task } from "@/generated";
import { nameOf, newestFirst, sortedBy, taskName } from "@/model/objects";
import { paths } from "@/model/paths";
import { cluster, stackOfTask } from "@/state/cluster";
import { isCurrent, isRunning, taskReason, taskStatus } from "@/state/status";
import { canManage } from "@/state/user";
import { Badge } from "@/ui/Badge";
import { LinkButton } from "@/ui/Button";
import { Card } from "@/ui/Card";
import { Checkbox } from "@/ui/fields";
import { Empty } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { NodeLink, Time } from "@/ui/text";
import { TaskReason } from "./TaskReason";

const COLUMNS: Column<Task>[] = [
  { title: "Task", cell: (task) => <Link href={paths.task(task.id)}>{taskName(task)}</Link> },
  { title: "Status", cell: (task) => <Badge {...taskStatus(task)} /> },
  { title: "Revision", cell: ({ revision }) => (revision ? String(revision) : null) },
  { title: "Node", cell: ({ nodeId }) => (nodeId ? <NodeLink id={nodeId} /> : null) },
  { title: "Since", cell: ({ status }) => <Time value={status?.since} /> },
  {
    title: "Details",
    kind: "text",
    cell: (task) => (taskReason(task) ? <TaskReason task={task} /> : null),
  },
  {
    title: "Actions",
    kind: "actions",
    cell: (task) =>
      isRunning(task) &&
      canManage(stackOfTask(task)) && (
        <LinkButton
          variant="quiet"
          icon={SquareTerminalIcon}
          href={`${paths.task(task.id)}/terminal`}
        >
          Shell
        </LinkButton>
      ),
  },
];

export function TaskTable({ tasks }: { tasks: readonly Task[] }) {
  const [withHistory, setWithHistory] = useState(false);
  const shown = tasks.filter((task) => withHistory || isCurrent(task) || isRunning(task));
  return (
    <Card
      title="Tasks"
      actions={
        <Checkbox
          label="Show past tasks"
          checked={withHistory}
          onChange={() => setWithHistory(!withHistory)}
        />
      }
    >
      <Table
        rows={sortedBy(shown.sort(newestFirst), taskName)}
        columns={COLUMNS}
        rowKey={({ id }) => id}
        searchText={(task) =>
          `${taskName(task)} ${taskStatus(task).label} ${nameOf(cluster.nodes.get(task.nodeId))}`
        }
        empty={<Empty icon={ContainerIcon} title="No tasks" />}
      />
    </Card>
  );
}
