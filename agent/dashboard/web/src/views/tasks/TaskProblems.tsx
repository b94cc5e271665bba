import { CircleAlertIcon } from "lucide-preact";
import { useQuery } from "@/api/hooks";
import { openStream } from "@/api/stream";
import { Control, type Task, TaskState } from "@/generated";
import { plural } from "@/model/format";
import { shortenLine, toLogLine } from "@/model/logs";
import { newestFirst, sortedBy, taskName } from "@/model/objects";
import { stackOfTask, tasksOfService } from "@/state/cluster";
import { hasFailed, isCurrent, isProblem, taskStatus } from "@/state/status";
import { canReadLogs } from "@/state/user";
import { Card } from "@/ui/Card";
import { HealthCheckResults } from "./HealthCheckResults";
import { TaskReason } from "./TaskReason";

const MAX_PROBLEMS = 3;
const EXCERPT_LINES = 8n;
const EXCERPT_INTERVAL_MS = 10_000;

/** Explains why tasks are pending or failing. Tasks with the same status share an entry. */
export function TaskProblems({ tasks }: { tasks: Task[] }) {
  const troubled = sortedBy(
    tasks.filter((task) => isProblem(taskStatus(task))),
    taskName,
  );
  if (troubled.length === 0) return null;
  const groups = [...Map.groupBy(troubled, (task) => taskStatus(task).label)];
  return (
    <Card title="Problems">
      <ul class="list">
        {groups
          .slice(0, MAX_PROBLEMS)
          .map(
            ([label, [task, ...others]]) =>
              task && <TaskProblem key={label} task={task} others={others.length} />,
          )}
      </ul>
    </Card>
  );
}

/** Returns the ended task that `task` was started to replace, if it follows a failure. */
function failedPredecessor(task: Task): Task | undefined {
  if (task.failures === 0 || hasFailed(task)) return undefined;
  return tasksOfService(task.serviceId)
    .filter(
      (other) =>
        other.slot === task.slot && other.pinnedNodeId === task.pinnedNodeId && !isCurrent(other),
    )
    .sort(newestFirst)[0];
}

function TaskProblem({ task, others }: { task: Task; others: number }) {
  const status = taskStatus(task);
  const predecessor = failedPredecessor(task);
  const logged = predecessor ?? task;
  const checked = [task, logged].find(({ status }) => status?.healthCommand);
  return (
    <li data-tone={status.tone}>
      <CircleAlertIcon />
      <div>
        <strong>
          {status.label}: {taskName(task)}
          {others > 0 && ` and ${plural(others, "other task")}`}
        </strong>
        <p>
          <TaskReason task={task} />
        </p>
        {predecessor && (
          <p class="muted">
            Previous task: <TaskReason task={predecessor} />
          </p>
        )}
        {checked && <HealthCheckResults task={checked} />}
        {logged.status?.containerId && canReadLogs(stackOfTask(task)) && (
          <LogExcerpt task={logged} />
        )}
      </div>
    </li>
  );
}

/** Shows a task's last lines. It polls, because following a log would transfer every line. */
function LogExcerpt({ task }: { task: Task }) {
  const isRunning = task.status?.state === TaskState.RUNNING;
  const { data, error } = useQuery(
    async ({ signal: abort }) => {
      const lines: string[] = [];
      await openStream(
        Control.method.logs,
        { task: task.id, options: { tail: EXCERPT_LINES } },
        { abort, onMessage: (entry) => lines.push(shortenLine(toLogLine(entry).text)) },
      ).done;
      return lines.join("\n") || "The task wrote no logs.";
    },
    [],
    { version: `${task.id} ${isRunning}`, intervalMs: isRunning ? EXCERPT_INTERVAL_MS : undefined },
  );
  return <pre class="console log-excerpt">{data ?? error ?? "Loading the last log lines…"}</pre>;
}
