// Reads logs for the viewer and for downloads.

import { useState } from "preact/hooks";
import { errorMessage, withRetries } from "@/api/errors";
import { type Query, useAbortableEffect } from "@/api/hooks";
import { openStream } from "@/api/stream";
import { Containers, Control, type LogEntry } from "@/generated";
import { plural } from "@/model/format";
import { LogBuffer, type LogLimits, type LogLine, type LogSnapshot, toLogLine } from "@/model/logs";
import { connection } from "@/state/watch";
import { type TimeBounds, toTimestamps } from "@/ui/TimeRange";
import { showToast } from "@/ui/Toasts";

const VIEW_LIMITS: LogLimits = { lines: 20_000, characters: 8_000_000 };
const DOWNLOAD_LIMITS: LogLimits = { lines: 1_000_000, characters: 100_000_000 };
/** Lines per task that the viewer starts with, if it has no time range and no filter. */
const INITIAL_TAIL = 1000n;
const RENDER_DELAY_MS = 150;
/** How long to wait for a first line before showing the log as empty. */
const EMPTY_TIMEOUT_MS = 1000;

export type LogSource =
  { stack: string } | { service: string } | { task: string } | { container: string; node: string };

export interface LogQuery extends TimeBounds {
  source: LogSource;
  search: string;
  /** "stdout" or "stderr". Empty for both. */
  stream: string;
}

/** Streams the matching lines. The API has no search, so lines are filtered as they arrive. */
function readLogs(
  { source, search, stream, ...bounds }: LogQuery,
  mode: { follow?: boolean; tail?: bigint },
  abort: AbortSignal,
  onLine: (line: LogLine) => void,
) {
  const container = "container" in source ? source.container : undefined;
  const needle = search.toLowerCase();
  const onMessage = (entry: LogEntry) => {
    const line = toLogLine(entry, container);
    if (stream && !entry.error && line.stderr !== (stream === "stderr")) return;
    if (!needle || entry.error || line.text.toLowerCase().includes(needle)) onLine(line);
  };
  const options = { ...mode, ...toTimestamps(bounds) };
  if ("container" in source) {
    const call = { abort, onMessage, node: source.node };
    return openStream(Containers.method.containerLogs, { container, ...options }, call).done;
  }
  return openStream(Control.method.logs, { ...source, options }, { abort, onMessage }).done;
}

/** Follows logs. A reconnect reads them again, so that no line is lost or repeated. */
export function useLogs(query: LogQuery): Query<LogSnapshot> {
  const [result, setResult] = useState<Query<LogSnapshot>>({});

  useAbortableEffect(
    (abort) => {
      const follow = query.until === undefined;
      const isFiltered = query.search || query.stream;
      const tail = follow && !isFiltered && query.since === undefined ? INITIAL_TAIL : undefined;
      const attempt = async () => {
        const buffer = new LogBuffer(VIEW_LIMITS);
        let renderTimer: number | undefined;
        const show = () => {
          renderTimer = undefined;
          if (!abort.aborted) setResult({ data: buffer.snapshot() });
        };
        const emptyTimer = setTimeout(() => connection.peek().lost || show(), EMPTY_TIMEOUT_MS);
        try {
          await readLogs(query, { follow, tail }, abort, (line) => {
            buffer.push(line);
            renderTimer ??= window.setTimeout(show, RENDER_DELAY_MS);
          });
          show();
        } finally {
          clearTimeout(emptyTimer);
          clearTimeout(renderTimer);
        }
      };
      withRetries(abort, attempt, (error) =>
        setResult(({ data }) => ({ data, error: errorMessage(error) })),
      );
    },
    [JSON.stringify(query), connection.value.lost === undefined],
  );

  return result;
}

/** Saves all matching lines to a file, including the lines that the viewer has dropped. */
export async function downloadLogs(query: LogQuery, fileName: string) {
  const buffer = new LogBuffer(DOWNLOAD_LIMITS);
  await readLogs(query, {}, new AbortController().signal, (line) => buffer.push(line));
  const { lines, dropped } = buffer.snapshot();
  const content = lines
    .map(({ time, source, text }) => `${new Date(time).toISOString()} ${source} | ${text}\n`)
    .join("");

  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob([content], { type: "text/plain" }));
  link.download = fileName;
  link.click();
  URL.revokeObjectURL(link.href);
  if (dropped > 0)
    showToast(
      `The file omits ${plural(dropped, "older line")}. Select a shorter time range to get them.`,
    );
}
