import { FitAddon } from "@xterm/addon-fit";
import { Terminal } from "@xterm/xterm";
import { useRef } from "preact/hooks";
import { errorMessage } from "@/api/errors";
import { useAbortableEffect } from "@/api/hooks";
import { openStream } from "@/api/stream";
import { type AttachResponse, Containers } from "@/generated";
import { locateImage } from "./debugImage";
import type { ExecTarget } from "./TerminalPanel";

/** The server limits the size of a message, so a long paste is sent in parts. */
const MAX_INPUT_BYTES = 32 * 1024;

/** Exit code of a command that was not found. */
const NOT_FOUND = 127;

interface Props extends ExecTarget {
  onCommandMissing: () => void;
}

/** Connects `terminal` to a new process in the task's container, until `abort` is signaled. */
function exec(terminal: Terminal, props: Props, abort: AbortSignal) {
  const { task, command, image, onCommandMissing } = props;
  const size = () => ({ columns: terminal.cols, rows: terminal.rows });
  const report = (message: string) =>
    abort.aborted || terminal.write(`\r\n\x1b[0;33m[${message}]\x1b[0m\x1b[?25l\r\n`);
  const onMessage = async ({ part }: AttachResponse) => {
    if (part.case === "exited") report(`process exited with code ${part.value}`);
    if (part.case === "startFailure") report(part.value.message);
    if (part.case === "startFailure" && part.value.exitCode === NOT_FOUND) onCommandMissing();
    if (part.case === "stdout" || part.case === "stderr")
      await new Promise<void>((resolve) => terminal.write(part.value, resolve));
  };

  const header = {
    container: task.id,
    command,
    image,
    env: ["TERM=xterm-256color"],
    tty: true,
    stdin: true,
    size: size(),
  };
  const { send, done } = openStream(
    Containers.method.execContainer,
    { part: { case: "header", value: header } },
    { abort, node: task.nodeId, onMessage },
  );
  terminal.onData((text) => {
    const input = new TextEncoder().encode(text);
    for (let start = 0; start < input.length; start += MAX_INPUT_BYTES) {
      send({ part: { case: "input", value: input.subarray(start, start + MAX_INPUT_BYTES) } });
    }
  });
  terminal.onResize(() => send({ part: { case: "resize", value: size() } }));
  done.catch((error) => report(errorMessage(error)));
}

export function TerminalScreen(props: Props) {
  const container = useRef<HTMLDivElement>(null);

  useAbortableEffect((abort) => {
    const element = container.current;
    if (!element) return;
    const style = getComputedStyle(element);
    const terminal = new Terminal({
      fontFamily: style.fontFamily,
      fontSize: 13,
      lineHeight: 1.2,
      scrollback: 5000,
      minimumContrastRatio: 4.5,
      theme: { background: style.getPropertyValue("--console").trim(), foreground: style.color },
    });
    const fit = new FitAddon();
    const observer = new ResizeObserver(() => fit.fit());
    terminal.loadAddon(fit);
    terminal.attachCustomKeyEventHandler((event) => !(event.key === "Tab" && event.shiftKey));
    terminal.open(element);
    fit.fit();
    observer.observe(element);
    terminal.focus();
    locateImage(props.image, props.task.nodeId).then(
      (image) => abort.aborted || exec(terminal, { ...props, image }, abort),
    );
    abort.addEventListener("abort", () => {
      observer.disconnect();
      terminal.dispose();
    });
  }, []);

  return <div ref={container} class="terminal-mount" />;
}
