import {
  ArrowDownToLineIcon,
  DownloadIcon,
  GlobeIcon,
  RegexIcon,
  TextWrapIcon,
} from "lucide-preact";
import { useEffect, useState } from "preact/hooks";
import { useAction, useDebounced } from "@/api/hooks";
import { formatNumber, plural } from "@/model/format";
import { literalPattern } from "@/model/logSearch";
import { Button, IconButton } from "@/ui/Button";
import { Card } from "@/ui/Card";
import { SearchInput, Select, useUrlState } from "@/ui/fields";
import { lazy } from "@/ui/lazy";
import { Loaded, Notice } from "@/ui/states";
import { useTimeRange } from "@/ui/TimeRange";
import { downloadLogs, type LogResult, type LogSource, useLogs } from "./query";
import { ReadProgress } from "./ReadProgress";
import { RequestLog } from "./RequestLog";

const SEARCH_DELAY_MS = 300;

const LogLines = lazy(async () => (await import("./LogLines")).LogLines);

interface LogViewerProps {
  name: string;
  source: LogSource;
  /** Set if the source has routes, and therefore requests. */
  routed?: { stack: string };
}

/** Returns a switch that is stored in the URL, and the attributes of its button. */
function useToggle(name: string, initial: "on" | "off") {
  const [value, setValue] = useUrlState(name, initial);
  const isOn = value === "on";
  return [isOn, { "aria-pressed": isOn, onClick: () => setValue(isOn ? "off" : "on") }] as const;
}

function countLines({ lines, dropped }: LogResult, isSearch: boolean): string {
  if (dropped === 0) return plural(lines.length, "line");
  // A search stops at the newest matches, so their total is unknown.
  const total = isSearch ? "the matching lines" : plural(lines.length + dropped, "line");
  return `Newest ${formatNumber(lines.length)} of ${total}`;
}

function emptyTitle({ isComplete }: LogResult, isSearch: boolean): string {
  if (!isComplete) return isSearch ? "Searching…" : "Reading…";
  return isSearch ? "No matching lines" : "No log lines in this period";
}

export function LogViewer({ name, source, routed }: LogViewerProps) {
  const [searchInput, setSearchInput] = useUrlState("search");
  const search = useDebounced(searchInput, SEARCH_DELAY_MS);
  const [isRegex, regexButton] = useToggle("regex", "off");
  const [wantsRequests, requestsButton] = useToggle("requests", "off");
  const [wraps, wrapButton] = useToggle("wrap", "on");
  const { bounds, controls } = useTimeRange("latest");
  const [stream, setStream] = useUrlState("stream");
  const selection = { source, grep: isRegex ? search : literalPattern(search), ...bounds };
  const query = { ...selection, stream };
  const live = useLogs(query);
  const download = useAction();

  // While the user reads older lines, the view keeps a snapshot so that they do not move.
  const [paused, setPaused] = useState<LogResult>();
  useEffect(() => setPaused(undefined), [query.grep, stream, bounds]);
  const setFollowing = (follow: boolean) => setPaused(follow ? undefined : live.data);

  const selectionControls = (
    <>
      <SearchInput label="Search logs" value={searchInput} onChange={setSearchInput} />
      <IconButton label="Regular expression" icon={RegexIcon} {...regexButton} />
      {controls}
      {routed && (
        <Button icon={GlobeIcon} {...requestsButton}>
          Requests
        </Button>
      )}
    </>
  );
  const showsRequests = routed && wantsRequests;
  return (
    <>
      {showsRequests && (
        <>
          <div class="row">{selectionControls}</div>
          <RequestLog stack={routed.stack} selection={selection} />
        </>
      )}
      <Card>
        <div class="toolbar">
          {showsRequests ? <h2>Output</h2> : selectionControls}
          <span class="row push-right">
            <Select label="Stream" value={stream} onChange={setStream}>
              <option value="">Both streams</option>
              <option>stdout</option>
              <option>stderr</option>
            </Select>
            <Button icon={TextWrapIcon} {...wrapButton}>
              Wrap
            </Button>
            <Button
              icon={ArrowDownToLineIcon}
              aria-pressed={!paused}
              onClick={() => setFollowing(Boolean(paused))}
            >
              Follow
            </Button>
            <Button
              icon={DownloadIcon}
              busy={download.busy}
              onClick={() => download.run(() => downloadLogs(query, `${name}.log`))}
            >
              Download
            </Button>
          </span>
        </div>
        {download.error && (
          <Notice tone="bad" title="Cannot download the logs">
            {download.error}
          </Notice>
        )}
        <Loaded query={{ ...live, data: paused ?? live.data }}>
          {(shown) => (
            <>
              <LogLines
                lines={shown.lines}
                emptyTitle={emptyTitle(shown, search !== "")}
                search={isRegex ? "" : search}
                pattern={selection.grep}
                wrap={wraps}
                following={!paused}
                onFollowingChange={setFollowing}
              />
              <p class="footnote">
                {countLines(shown, search !== "")}
                {paused && " · paused"}
                {" · "}
                <ReadProgress query={query} result={shown} />
              </p>
            </>
          )}
        </Loaded>
      </Card>
    </>
  );
}
