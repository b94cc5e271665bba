import { ScrollTextIcon } from "lucide-preact";
import type { JSX } from "preact";
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { formatTime, shortId } from "@/model/format";
import { displayWidth, type LogLine, withMarkers } from "@/model/logs";
import { nameOf } from "@/model/objects";
import { cluster } from "@/state/cluster";
import { taskReason } from "@/state/status";
import { Empty } from "@/ui/states";
import { LogText } from "./LogText";

/** Must match the line height of `.console`. */
const ROW_HEIGHT = 20;
const OVERSCAN_ROWS = 20;
/** Width of the time and of the two gaps in `.log-line`, in characters. */
const TIME_COLUMNS = 20;
/** With less room for the text, the time and the source get a row of their own. */
const MIN_TEXT_COLUMNS = 40;

interface LogLinesProps {
  lines: readonly LogLine[];
  emptyTitle: string;
  /** The text to highlight. */
  search: string;
  /** The pattern that the nodes have searched for. */
  pattern: string;
  wrap: boolean;
  following: boolean;
  onFollowingChange: (following: boolean) => void;
}

function describeReplacement(previous: LogLine, next: LogLine): string {
  const node = nameOf(cluster.nodes.get(next.nodeId));
  const task = cluster.tasks.get(previous.taskId);
  const reason = task && taskReason(task);
  return [
    `New task ${shortId(next.taskId)}`,
    node && `on ${node}`,
    `after ${shortId(previous.taskId)}`,
    reason && `(${reason})`,
  ]
    .filter(Boolean)
    .join(" ");
}

/** Returns how many characters fit in a row, and the hidden element that measures this. */
function useColumns() {
  const row = useRef<HTMLDivElement>(null);
  const [columns, setColumns] = useState(Number.POSITIVE_INFINITY);
  useLayoutEffect(() => {
    const observer = new ResizeObserver(([entry]) => {
      const character = entry?.target.firstElementChild?.getBoundingClientRect().width;
      if (entry && character) setColumns(Math.floor(entry.contentRect.width / character));
    });
    if (row.current) observer.observe(row.current);
    return () => observer.disconnect();
  }, []);
  const ruler = (
    <div ref={row} class="log-ruler" aria-hidden>
      <span />
    </div>
  );
  return { columns, ruler };
}

/** Renders only the lines in view. Scrolling up stops following; scrolling to the end resumes it. */
export function LogLines({ search, wrap, following, onFollowingChange, ...props }: LogLinesProps) {
  const viewport = useRef<HTMLDivElement>(null);
  const [scrollTop, setScrollTop] = useState(0);
  const { columns, ruler } = useColumns();
  const lines = useMemo(() => withMarkers(props.lines, describeReplacement), [props.lines]);
  const sourceWidth = useMemo(
    () => lines.reduce((width, { source }) => Math.max(width, source.length), 0),
    [lines],
  );
  const besideSource = columns - TIME_COLUMNS - sourceWidth;
  const stacked = wrap && besideSource < MIN_TEXT_COLUMNS;

  // The row at which each line ends. The font is monospaced, so this needs no layout.
  const ends = useMemo(() => {
    const textColumns = Math.max(stacked ? columns : besideSource, 1);
    let row = 0;
    return lines.map(({ text }) => {
      row += wrap ? (Math.ceil(displayWidth(text) / textColumns) || 1) + Number(stacked) : 1;
      return row;
    });
  }, [lines, wrap, columns]);
  useLayoutEffect(() => {
    if (following) viewport.current?.scrollTo({ top: viewport.current.scrollHeight });
  }, [ends, following]);

  const onScroll = ({ currentTarget: element }: JSX.TargetedEvent<HTMLDivElement>) => {
    if (element.scrollTop === scrollTop) return;
    const atEnd = element.scrollHeight - element.scrollTop - element.clientHeight < ROW_HEIGHT;
    setScrollTop(element.scrollTop);
    if (atEnd !== following) onFollowingChange(atEnd);
  };

  const rowsBefore = (index: number) => ends[Math.min(index, ends.length) - 1] ?? 0;
  const lineAt = (row: number) => ends.findLastIndex((end) => end <= row) + 1;
  const total = rowsBefore(lines.length);
  const count = Math.ceil(innerHeight / ROW_HEIGHT) + 2 * OVERSCAN_ROWS;
  const top = Math.min(total - count, following ? total : scrollTop / ROW_HEIGHT - OVERSCAN_ROWS);
  const [first, end] = [lineAt(top), lineAt(top + count) + 1];
  return (
    <div
      // biome-ignore lint/a11y/noNoninteractiveTabindex: keyboard users must be able to scroll.
      tabIndex={0}
      ref={viewport}
      class="console log-lines"
      data-wrap={wrap}
      data-stacked={stacked}
      role="log"
      aria-label="Logs"
      aria-live="off"
      onScroll={onScroll}
    >
      {ruler}
      {lines.length === 0 && <Empty icon={ScrollTextIcon} title={props.emptyTitle} />}
      <div
        style={{
          paddingTop: rowsBefore(first) * ROW_HEIGHT,
          paddingBottom: (total - rowsBefore(end)) * ROW_HEIGHT,
        }}
      >
        {lines.slice(first, end).map((line) => (
          <div key={line} class="log-line" data-stderr={line.stderr} data-marker={line.marker}>
            <time>{formatTime(line.time)}</time>
            <span class="log-source" style={{ color: sourceColor(line.source) }}>
              {stacked ? line.source : line.source.padEnd(sourceWidth)}
            </span>
            <LogText line={line} search={search} pattern={props.pattern} />
          </div>
        ))}
      </div>
    </div>
  );
}

function sourceColor(source: string): string {
  const hue = [...source].reduce(
    (hash, character) => (hash * 31 + character.charCodeAt(0) * 67) % 360,
    0,
  );
  return `oklch(80% 0.1 ${hue})`;
}
