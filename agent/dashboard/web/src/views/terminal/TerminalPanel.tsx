import { PlugIcon, SquareTerminalIcon } from "lucide-preact";
import { useState } from "preact/hooks";
import type { Task } from "@/generated";
import { nameOf, sortedBy, taskName } from "@/model/objects";
import { currentTask } from "@/model/replicas";
import { cluster } from "@/state/cluster";
import { isRunning } from "@/state/status";
import { Button } from "@/ui/Button";
import { Card } from "@/ui/Card";
import { Select } from "@/ui/fields";
import { lazy } from "@/ui/lazy";
import { Empty } from "@/ui/states";

const TerminalScreen = lazy(async () => (await import("./TerminalScreen")).TerminalScreen);

const DEFAULT_SHELL = ["sh", "-c", "command -v bash >/dev/null && exec bash; exec sh"];

const DEBUG_IMAGE = "busybox";

export interface ExecTarget {
  task: Task;
  command: string[];
  /** Image of a debug container beside the task, or "" for the task's own container. */
  image: string;
}

/** Runs a command in one of `tasks`. It waits for the user, so that a link cannot start a process. */
export function TerminalPanel({ tasks }: { tasks: readonly Task[] }) {
  const running = sortedBy(tasks.filter(isRunning), taskName);
  const [chosen, setChosen] = useState<Task>();
  const [command, setCommand] = useState("");
  const [image, setImage] = useState("");
  const [isCommandMissing, setCommandMissing] = useState(false);
  const [target, setTarget] = useState<ExecTarget>();
  const task = chosen ? currentTask(running, chosen) : running[0];
  if (running.length === 0 && !target)
    return (
      <Card>
        <Empty icon={SquareTerminalIcon} title="No running task">
          A terminal needs a running container.
        </Empty>
      </Card>
    );

  const open = (image: string) => {
    setChosen(task);
    setImage(image);
    setCommandMissing(false);
    if (task) setTarget({ task, image, command: command.match(/\S+/g) ?? DEFAULT_SHELL });
  };
  const choose = (id: string) => setChosen(running.find((item) => item.id === id));
  const connect = (event: Event) => {
    event.preventDefault();
    open(image.trim());
  };
  return (
    <Card>
      <form class="toolbar" onSubmit={connect}>
        <Select label="Task" value={task?.id ?? ""} onChange={choose}>
          {chosen && !task && <option value="">{taskName(chosen)} (not running)</option>}
          {running.map((item) => (
            <option key={item.id} value={item.id}>
              {taskName(item)} on {nameOf(cluster.nodes.get(item.nodeId))}
            </option>
          ))}
        </Select>
        <input
          aria-label="Command"
          placeholder="bash or sh"
          autocapitalize="off"
          value={command}
          onInput={(event) => setCommand(event.currentTarget.value)}
        />
        <input
          aria-label="Debug image"
          placeholder="Debug image (optional)"
          autocapitalize="off"
          value={image}
          onInput={(event) => setImage(event.currentTarget.value)}
        />
        <Button
          type="submit"
          variant={target ? undefined : "primary"}
          icon={PlugIcon}
          disabled={!task}
        >
          {target ? "Reconnect" : "Connect"}
        </Button>
        {isCommandMissing && !target?.image && (
          <Button
            type="button"
            variant="primary"
            disabled={!task}
            onClick={() => open(DEBUG_IMAGE)}
          >
            Connect with {DEBUG_IMAGE}
          </Button>
        )}
      </form>
      <div class="console terminal-screen">
        {target ? (
          <TerminalScreen
            key={target}
            {...target}
            onCommandMissing={() => setCommandMissing(true)}
          />
        ) : (
          <Empty icon={SquareTerminalIcon} title="Not connected">
            Connect to run a shell in the task's container. If it has no shell, enter a debug image.
          </Empty>
        )}
      </div>
      <p class="footnote">
        {target && `Session in ${taskName(target.task)}. `}
        {target?.image && "The task's files are at $TARGET_ROOT. "}Leaving this page ends the
        session. Shift+Tab moves the focus out of the terminal.
      </p>
    </Card>
  );
}
