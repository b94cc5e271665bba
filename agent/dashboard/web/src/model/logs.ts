import { type LogEntry, LogStream } from "@/generated";
import { shortId } from "./format";

/** Longer lines are shortened on screen, but not in downloads. */
const MAX_DISPLAYED_CHARACTERS = 4000;
// biome-ignore lint/suspicious/noControlCharactersInRegex: ANSI escape sequences start with ESC.
const TERMINAL_CODES = /\x1b\[[0-?]*[ -/]*[@-~]|\r/g;
const decoder = new TextDecoder();

export interface LogLine {
  /** Milliseconds since the epoch, with a fraction. */
  time: number;
  source: string;
  text: string;
  stderr: boolean;
}

export function toLogLine({
  time,
  serviceName,
  slot,
  taskId,
  stream,
  line,
  error,
}: LogEntry): LogLine {
  return {
    time: time ? Number(time.seconds) * 1000 + time.nanos / 1e6 : Date.now(),
    source: error ? "shoal" : `${serviceName}.${slot || shortId(taskId)}`,
    text: error || decoder.decode(line).replace(TERMINAL_CODES, ""),
    stderr: error !== "" || stream === LogStream.STDERR,
  };
}

export function shortenLine(text: string): string {
  return text.length > MAX_DISPLAYED_CHARACTERS
    ? `${text.slice(0, MAX_DISPLAYED_CHARACTERS)}…`
    : text;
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
    this.#characters += line.text.length;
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
      this.#characters -= line.text.length;
      excess++;
    }
    this.#lines.splice(0, excess);
    this.#dropped += excess;
  }
}
