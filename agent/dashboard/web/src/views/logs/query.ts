// Reads logs and requests for the viewer and for downloads.

import { durationFromMs } from "@bufbuild/protobuf/wkt";
import { Code, ConnectError } from "@connectrpc/connect";
import { useState } from "preact/hooks";
import { errorMessage, withRetries } from "@/api/errors";
import { type Query, useAbortableEffect } from "@/api/hooks";
import { openStream } from "@/api/stream";
import { Containers, Control, type LogEntry } from "@/generated";
import { plural } from "@/model/format";
import {
  LogBuffer,
  type LogLimits,
  type LogLine,
  type LogSnapshot,
  toLogLine,
  unpackBatch,
} from "@/model/logs";
import { connection } from "@/state/watch";
import { type TimeBounds, toTimestamps } from "@/ui/TimeRange";
import { showToast } from "@/ui/Toasts";

const OUTPUT_LIMITS: LogLimits = { lines: 20_000, characters: 8_000_000 };
const REQUEST_LIMITS: LogLimits = { lines: 2000, characters: 4_000_000 };
const DOWNLOAD_LIMITS: LogLimits = { lines: 1_000_000, characters: 100_000_000 };
/** Lines per task that the viewer starts with, if it has no time range and no filter. */
const INITIAL_TAIL = 1000n;
const RENDER_DELAY_MS = 150;

export type LogSource =
  { stack: string } | { service: string } | { task: string } | { container: string; node: string };

export interface LogQuery extends TimeBounds {
  source: LogSource;
  /** The regular expression that the nodes search for. */
  grep: string;
  /** "stdout" or "stderr". Both by default. */
  stream?: string;
  /** Selects requests instead of the output. */
  requests?: { status: string; slowerThanMs: number };
}

export interface LogResult extends LogSnapshot {
  /** Whether all stored lines have arrived, except those of `missingNodes`. */
  isComplete: boolean;
  missingNodes: string[];
}

interface LogHandlers {
  onLine: (line: LogLine) => void;
  /** Is called once the stored lines have arrived, and again if the missing nodes change. */
  onComplete: (missingNodes: string[]) => void;
}

async function readLogs(
  { source, grep, stream, requests, ...bounds }: LogQuery,
  mode: { follow?: boolean; tail?: bigint },
  abort: AbortSignal,
  { onLine, onComplete }: LogHandlers,
) {
  const container = "container" in source ? source.container : undefined;
  const onMessage = (entry: LogEntry) => {
    if (entry.status) return onComplete(entry.status.missingNodes.map(({ name }) => name));
    const lines = entry.batch ? unpackBatch(entry.batch, container) : [toLogLine(entry, container)];
    // The nodes cannot select a stream.
    for (const line of lines)
      if (!stream || entry.error || line.stderr === (stream === "stderr")) onLine(line);
  };
  const filter = requests && {
    statuses: requests.status ? [requests.status] : [],
    slowerThan: requests.slowerThanMs > 0 ? durationFromMs(requests.slowerThanMs) : undefined,
  };
  const read = (batched: boolean) => {
    const options = { ...mode, ...toTimestamps(bounds), grep, batched };
    if ("container" in source) {
      const call = { abort, onMessage, node: source.node };
      return openStream(Containers.method.containerLogs, { container, ...options }, call).done;
    }
    const request = { ...source, options: { ...options, requests: filter } };
    return openStream(Control.method.logs, request, { abort, onMessage }).done;
  };

  try {
    await read(true);
  } catch (error) {
    // A server of version 0.3.0 refuses batches, and never says that the stored lines have ended.
    if (ConnectError.from(error).code !== Code.Unimplemented) throw error;
    onComplete([]);
    await read(false);
  }
}

/** Returns how many of its newest lines each log sends, unless all are needed. */
function tailOf(query: LogQuery, limits: LogLimits): bigint | undefined {
  if (query.stream) return undefined;
  // The extra line reveals that there are more matches than the viewer keeps.
  if (query.grep || query.requests) return BigInt(limits.lines + 1);
  return query.since === undefined && query.until === undefined ? INITIAL_TAIL : undefined;
}

/** Follows logs. A reconnect reads them again, so that no line is lost or repeated. */
export function useLogs(query: LogQuery): Query<LogResult> {
  const key = JSON.stringify(query);
  const [result, setResult] = useState<Query<LogResult> & { key: string }>({ key });

  useAbortableEffect(
    (abort) => {
      const limits = query.requests ? REQUEST_LIMITS : OUTPUT_LIMITS;
      const mode = { follow: query.until === undefined, tail: tailOf(query, limits) };
      const attempt = async () => {
        const buffer = new LogBuffer(limits);
        let progress = { isComplete: false, missingNodes: [] as string[] };
        let renderTimer: number | undefined;
        const show = () => {
          clearTimeout(renderTimer);
          renderTimer = undefined;
          if (!abort.aborted) setResult({ key, data: { ...buffer.snapshot(), ...progress } });
        };
        const onLine = (line: LogLine) => {
          buffer.push(line);
          renderTimer ??= window.setTimeout(show, RENDER_DELAY_MS);
        };
        const onComplete = (missingNodes: string[]) => {
          progress = { isComplete: true, missingNodes };
          show();
        };
        try {
          await readLogs(query, mode, abort, { onLine, onComplete });
          show();
        } finally {
          clearTimeout(renderTimer);
        }
      };
      withRetries(abort, attempt, (error) =>
        setResult((previous) => ({
          ...(previous.key === key && previous),
          key,
          error: errorMessage(error),
        })),
      );
    },
    [key, connection.value.lost === undefined],
  );

  return result.key === key ? result : {};
}

/** Saves all matching lines to a file, including the lines that the viewer has dropped. */
export async function downloadLogs(query: LogQuery, fileName: string) {
  const buffer = new LogBuffer(DOWNLOAD_LIMITS);
  await readLogs(query, {}, new AbortController().signal, {
    onLine: (line) => buffer.push(line),
    onComplete: (missingNodes) => {
      if (missingNodes.length > 0)
        showToast(`The file lacks the lines of ${missingNodes.join(", ")}, which did not respond.`);
    },
  });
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
