import { type LogBatch, type LogEntry, type LogSource, LogStream } from "@/generated";
import { shortId } from "./format";

/** Longer lines are shortened on screen, but not in downloads. */
const MAX_DISPLAYED_CHARACTERS = 4000;
/** The button before a shortened line. */
export const WHOLE_LINE = "[whole line]";
/** A line with more characters, including its color codes, is shown without colors. */
const MAX_COLORED_CHARACTERS = 2 * MAX_DISPLAYED_CHARACTERS;
// biome-ignore-start lint/suspicious/noControlCharactersInRegex: escape sequences start with ESC.
const COLOR_CODES = /\x1b\[[\d;]*m/g;
/** Other CSI sequences, OSC sequences, character set selections and carriage returns (ECMA-48). */
const OTHER_CODES =
  /\x1b\[(?![\d;]*m)[0-?]*[ -/]*[@-~]|\x1b\][^\x07\x1b]*(?:\x07|\x1b\\)|\x1b\(.|\r/g;
// biome-ignore-end lint/suspicious/noControlCharactersInRegex: end of the escape sequences.
/** Tabs and East Asian characters, which take about two columns. */
const WIDE_CHARACTERS = /[\t\u2e80-\ud7a3\uff01-\uff60]/g;
const decoder = new TextDecoder();

export interface LogLine {
  /** Milliseconds since the epoch, with a fraction. */
  time: number;
  source: string;
  service: string;
  /** Identifies the replica, whose tasks replace each other. */
  slot: string;
  taskId: string;
  nodeId: string;
  /** The line without escape sequences. */
  text: string;
  /** The line with its color codes, if it has any. */
  colored?: string;
  stderr: boolean;
  /** Set if the dashboard has inserted the line. */
  marker?: boolean;
}

type Origin = Pick<LogSource, "serviceName" | "slot" | "taskId" | "nodeId" | "stream">;

function outputLine(origin: Origin, time: number, bytes: Uint8Array, container?: string): LogLine {
  const { serviceName, slot, taskId, nodeId, stream } = origin;
  const colored = decoder.decode(bytes).replace(OTHER_CODES, "");
  const text = colored.replace(COLOR_CODES, "");
  const fits = text.length <= MAX_DISPLAYED_CHARACTERS && colored.length <= MAX_COLORED_CHARACTERS;
  return {
    time,
    source: container ?? `${serviceName}.${slot || shortId(taskId)}`,
    service: serviceName,
    slot: `${serviceName}.${slot || nodeId}`,
    taskId,
    nodeId,
    text,
    colored: fits && colored !== text ? colored : undefined,
    stderr: stream === LogStream.STDERR,
  };
}

/** Converts a single line or an error, from a task or from the named standalone container. */
export function toLogLine(entry: LogEntry, container?: string): LogLine {
  const { time, line, error } = entry;
  const milliseconds = time ? Number(time.seconds) * 1000 + time.nanos / 1e6 : Date.now();
  const converted = outputLine(entry, milliseconds, line, container);
  if (!error) return converted;
  return { ...converted, source: "shoal", taskId: "", text: error, stderr: true };
}

export function unpackBatch(batch: LogBatch, container?: string): LogLine[] {
  const { sources, sourceIndexes, times, ends, text } = batch;
  return sourceIndexes.flatMap((sourceIndex, index) => {
    const origin = sources[sourceIndex];
    const bytes = text.subarray(ends[index - 1] ?? 0, ends[index]);
    return origin ? outputLine(origin, Number(times[index]) / 1e6, bytes, container) : [];
  });
}

/** Inserts a marker before the first line of each task that follows another task in its slot. */
export function withMarkers(
  lines: readonly LogLine[],
  describe: (previous: LogLine, next: LogLine) => string,
): LogLine[] {
  const seen = new Set([""]);
  const latest = new Map<string, LogLine>();
  return lines.flatMap((line) => {
    if (seen.has(line.taskId)) return line;
    const previous = latest.get(line.slot);
    seen.add(line.taskId);
    latest.set(line.slot, line);
    if (!previous) return line;
    const text = describe(previous, line);
    return [{ ...line, text, colored: undefined, stderr: false, marker: true }, line];
  });
}

/** Estimates the number of columns that a line takes on screen. */
export function displayWidth(text: string): number {
  const shown = shortenLine(text);
  const button = shown === text ? 0 : WHOLE_LINE.length;
  return button + shown.length + (shown.match(WIDE_CHARACTERS)?.length ?? 0);
}

function sizeOf({ text, colored = "" }: LogLine): number {
  return text.length + colored.length;
}

/** Returns the beginning of a long line, or the part around `search` if the beginning lacks it. */
export function shortenLine(text: string, search = ""): string {
  if (text.length <= MAX_DISPLAYED_CHARACTERS) return text;

  const match = search ? text.toLowerCase().indexOf(search.toLowerCase()) : -1;
  const isCutOff = match >= 0 && match + search.length > MAX_DISPLAYED_CHARACTERS;
  if (!isCutOff) return `${text.slice(0, MAX_DISPLAYED_CHARACTERS)}…`;

  // Every excerpt has the same length, so that `displayWidth` needs no search.
  const centered = match - MAX_DISPLAYED_CHARACTERS / 2;
  const lastStart = text.length - MAX_DISPLAYED_CHARACTERS;
  if (centered >= lastStart) return `…${text.slice(lastStart)}`;
  return `…${text.slice(centered, centered + MAX_DISPLAYED_CHARACTERS - 1)}…`;
}

export interface LogLimits {
  lines: number;
  characters: number;
}

export interface LogSnapshot {
  lines: readonly LogLine[];
  /** Number of older lines that did not fit. */
  dropped: number;
}

/** Merges lines by time and keeps the newest. It never holds more than twice its limits. */
export class LogBuffer {
  readonly #limits: LogLimits;
  readonly #lines: LogLine[] = [];
  #characters = 0;
  #dropped = 0;

  constructor(limits: LogLimits) {
    this.#limits = limits;
  }

  push(line: LogLine) {
    this.#lines.push(line);
    this.#characters += sizeOf(line);
    if (
      this.#lines.length >= 2 * this.#limits.lines ||
      this.#characters >= 2 * this.#limits.characters
    )
      this.#trim();
  }

  snapshot(): LogSnapshot {
    this.#trim();
    return { lines: [...this.#lines], dropped: this.#dropped };
  }

  #trim() {
    this.#lines.sort((a, b) => a.time - b.time);
    let excess = 0;
    for (const line of this.#lines) {
      if (
        this.#lines.length - excess <= this.#limits.lines &&
        this.#characters <= this.#limits.characters
      )
        break;
      this.#characters -= sizeOf(line);
      excess++;
    }
    this.#lines.splice(0, excess);
    this.#dropped += excess;
  }
}
