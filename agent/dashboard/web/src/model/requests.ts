// Parses the lines of a service's request log. See LogOptions.requests.

import type { LogLine } from "./logs";

/** The durations in seconds by which the log page filters. */
export const SLOWER_THAN_CHOICES = [0.1, 0.25, 0.5, 1, 2.5, 5, 10];

/** A request. A field that the ingress does not know is empty or 0. */
export interface LoggedRequest {
  /** When the request ended, in milliseconds since the epoch. */
  time: number;
  service: string;
  id: string;
  method: string;
  /** The host and the path. */
  url: string;
  status: number;
  latencyMs: number;
  taskId: string;
  slot: number;
  stackRevision: number;
  serviceRevision: number;
  error: string;
}

export interface RequestList {
  /** Newest first. */
  requests: LoggedRequest[];
  /** Number of requests that exceeded the log's rate limit. */
  unrecorded: number;
  /** The other lines, such as errors of nodes. */
  notices: string[];
}

// A node could send values of any type.
const text = (value: unknown) => (typeof value === "string" ? value : "");
const number = (value: unknown) => (typeof value === "number" ? value : 0);

function parseFields(line: string): Record<string, unknown> {
  try {
    return JSON.parse(line) ?? {};
  } catch {
    return {};
  }
}

export function parseRequests(lines: readonly LogLine[]): RequestList {
  const list: RequestList = { requests: [], unrecorded: 0, notices: [] };
  for (const line of lines.toReversed()) {
    const fields = parseFields(line.text);
    if (fields.status !== undefined) list.requests.push(toRequest(line, fields));
    else if (fields.dropped !== undefined) list.unrecorded += number(fields.dropped);
    else if (!list.notices.includes(line.text)) list.notices.push(line.text);
  }
  return list;
}

function toRequest({ time, service }: LogLine, fields: Record<string, unknown>): LoggedRequest {
  return {
    time,
    service,
    id: text(fields.request_id),
    method: text(fields.method),
    url: text(fields.host) + text(fields.path),
    status: number(fields.status),
    latencyMs: number(fields.latency_ms),
    taskId: text(fields.task_id),
    slot: number(fields.slot),
    stackRevision: number(fields.stack_revision),
    serviceRevision: number(fields.service_revision),
    error: text(fields.error),
  };
}
