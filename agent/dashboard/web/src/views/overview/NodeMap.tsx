import { Link } from "wouter-preact";
import type { Node, Task } from "@/generated";
import { formatNumber, plural } from "@/model/format";
import { sortedBy, taskName } from "@/model/objects";
import { paths } from "@/model/paths";
import { cluster, tasksOfNode } from "@/state/cluster";
import {
  byUrgency,
  isCurrent,
  isProblem,
  nodeRole,
  nodeStatus,
  type Tone,
  taskStatus,
} from "@/state/status";
import { Badge } from "@/ui/Badge";
import { Card } from "@/ui/Card";
import { usePaging } from "@/ui/paging";
import { NodeLink } from "@/ui/text";

const NODES_PER_PAGE = 24;
const MAX_CELLS = 120;
const LEGEND: Record<Tone, string> = {
  good: "Running",
  busy: "Starting",
  warning: "Waiting",
  bad: "Failing",
  neutral: "Done",
};

/** Shows each node with its tasks. Nodes with problems come first. */
export function NodeMap() {
  const currentTasks = (nodeId: string) => tasksOfNode(nodeId).filter(isCurrent);
  const {
    down = [],
    troubled = [],
    healthy = [],
  } = Object.groupBy(cluster.nodes.list, (node) => {
    if (isProblem(nodeStatus(node))) return "down";
    return currentTasks(node.id).map(taskStatus).some(isProblem) ? "troubled" : "healthy";
  });
  // A map that fits on one page keeps its order, so that nodes do not jump around.
  const nodes =
    cluster.nodes.list.length > NODES_PER_PAGE
      ? [...down, ...troubled, ...healthy]
      : cluster.nodes.list;
  const { visible, pager } = usePaging(nodes, NODES_PER_PAGE);
  const unassigned = currentTasks("");

  return (
    <Card title="Cluster map" actions={<Legend />}>
      <ul class="node-map">
        {visible.map((node) => (
          <NodeBox key={node.id} node={node} tasks={currentTasks(node.id)} />
        ))}
        {unassigned.length > 0 && (
          <li>
            <strong>Not scheduled</strong>
            <small>{plural(unassigned.length, "task")}</small>
            <TaskCells tasks={unassigned} />
          </li>
        )}
      </ul>
      {pager}
    </Card>
  );
}

function Legend() {
  return (
    <div class="legend">
      {Object.entries(LEGEND).map(([tone, label]) => (
        <span key={tone}>
          <span class="task-cell" data-tone={tone} />
          {label}
        </span>
      ))}
    </div>
  );
}

function NodeBox({ node, tasks }: { node: Node; tasks: Task[] }) {
  const status = nodeStatus(node);
  return (
    <li data-tone={status.tone}>
      <div class="row">
        <NodeLink id={node.id} />
        <Badge {...status} />
      </div>
      <small>
        {nodeRole(node)} · {plural(tasks.length, "task")}
      </small>
      <TaskCells tasks={tasks} />
    </li>
  );
}

/** The cells are not tab stops. Keyboard users reach the same tasks through the node's page. */
function TaskCells({ tasks }: { tasks: Task[] }) {
  const cells = tasks
    .map((task) => ({ task, ...taskStatus(task) }))
    .sort(byUrgency)
    .slice(0, MAX_CELLS);
  return (
    <div class="task-cells">
      {sortedBy(cells, ({ task }) => taskName(task)).map(({ task, tone, label }) => (
        <Link
          key={task.id}
          class="task-cell"
          data-tone={tone}
          href={paths.task(task.id)}
          title={`${taskName(task)}: ${label}`}
          tabIndex={-1}
        />
      ))}
      {tasks.length > MAX_CELLS && <small>+{formatNumber(tasks.length - MAX_CELLS)}</small>}
    </div>
  );
}
