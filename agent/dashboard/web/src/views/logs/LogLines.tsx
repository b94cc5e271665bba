import { ScrollTextIcon } from "lucide-preact";
import type { JSX } from "preact";
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { formatTime } from "@/model/format";
import { type LogLine, shortenLine } from "@/model/logs";
import { Empty } from "@/ui/states";

/** Must match the line height of `.console`. */
const LINE_HEIGHT = 20;
const OVERSCAN_LINES = 20;

interface LogLinesProps {
  lines: readonly LogLine[];
  search: string;
  following: boolean;
  onFollowingChange: (following: boolean) => void;
}

/** Renders only the lines in view. Scrolling up stops following; scrolling to the end resumes it. */
export function LogLines({ lines, search, following, onFollowingChange }: LogLinesProps) {
  const viewport = useRef<HTMLDivElement>(null);
  const [scrollTop, setScrollTop] = useState(0);
  useLayoutEffect(() => {
    if (following) viewport.current?.scrollTo({ top: viewport.current.scrollHeight });
  }, [lines, following]);

  const onScroll = ({ currentTarget: element }: JSX.TargetedEvent<HTMLDivElement>) => {
    if (element.scrollTop === scrollTop) return;
    const atEnd = element.scrollHeight - element.scrollTop - element.clientHeight < LINE_HEIGHT;
    setScrollTop(element.scrollTop);
    if (atEnd !== following) onFollowingChange(atEnd);
  };

  const count = Math.ceil(innerHeight / LINE_HEIGHT) + 2 * OVERSCAN_LINES;
  const first = Math.max(
    following ? lines.length - count : Math.floor(scrollTop / LINE_HEIGHT) - OVERSCAN_LINES,
    0,
  );
  const sourceWidth = useMemo(
    () => lines.reduce((width, { source }) => Math.max(width, source.length), 0),
    [lines],
  );
  return (
    <div
      // biome-ignore lint/a11y/noNoninteractiveTabindex: keyboard users must be able to scroll.
      tabIndex={0}
      ref={viewport}
      class="console log-lines"
      role="log"
      aria-label="Logs"
      aria-live="off"
      onScroll={onScroll}
    >
      {lines.length === 0 && (
        <Empty
          icon={ScrollTextIcon}
          title={search ? "No matching lines so far" : "No log lines in this period"}
        />
      )}
      <div style={{ height: lines.length * LINE_HEIGHT, paddingTop: first * LINE_HEIGHT }}>
        {lines.slice(first, first + count).map((line) => (
          <div key={line} class="log-line" data-stderr={line.stderr}>
            <time>{formatTime(line.time)}</time>
            <span style={{ color: sourceColor(line.source) }}>
              {line.source.padEnd(sourceWidth)}
            </span>
            <Highlighted text={shortenLine(line.text)} search={search} />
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

function Highlighted({ text, search }: { text: string; search: string }) {
  const start = search ? text.toLowerCase().indexOf(search.toLowerCase()) : -1;
  if (start < 0) return <span>{text}</span>;
  const end = start + search.length;
  return (
    <span>
      {text.slice(0, start)}
      <mark>{text.slice(start, end)}</mark>
      {text.slice(end)}
    </span>
  );
}
