import { ArrowDownToLineIcon, DownloadIcon, TextWrapIcon } from "lucide-preact";
import { useEffect, useState } from "preact/hooks";
import { useAction, useDebounced } from "@/api/hooks";
import { formatNumber, plural } from "@/model/format";
import type { LogSnapshot } from "@/model/logs";
import { Button } from "@/ui/Button";
import { Card } from "@/ui/Card";
import { SearchInput, Select, useUrlState } from "@/ui/fields";
import { lazy } from "@/ui/lazy";
import { Loaded, Notice } from "@/ui/states";
import { useTimeRange } from "@/ui/TimeRange";
import { downloadLogs, type LogSource, useLogs } from "./query";

const SEARCH_DELAY_MS = 300;

const LogLines = lazy(async () => (await import("./LogLines")).LogLines);

export function LogViewer({ name, source }: { name: string; source: LogSource }) {
  const [searchInput, setSearchInput] = useUrlState("search");
  const search = useDebounced(searchInput, SEARCH_DELAY_MS);
  const { bounds, controls } = useTimeRange("latest");
  const [stream, setStream] = useUrlState("stream");
  const [wrap, setWrap] = useUrlState("wrap", "on");
  const query = { source, search, stream, ...bounds };
  const live = useLogs(query);
  const download = useAction();

  // While the user reads older lines, the view keeps a snapshot so that they do not move.
  const [paused, setPaused] = useState<LogSnapshot>();
  useEffect(() => setPaused(undefined), [search, stream, bounds]);
  const setFollowing = (follow: boolean) => setPaused(follow ? undefined : live.data);

  return (
    <Card>
      <div class="toolbar">
        <SearchInput label="Search logs" value={searchInput} onChange={setSearchInput} />
        {controls}
        <Select label="Stream" value={stream} onChange={setStream}>
          <option value="">Both streams</option>
          <option>stdout</option>
          <option>stderr</option>
        </Select>
        <span class="row push-right">
          <Button
            icon={TextWrapIcon}
            aria-pressed={wrap === "on"}
            onClick={() => setWrap(wrap === "on" ? "off" : "on")}
          >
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
        {({ lines, dropped }) => (
          <>
            <LogLines
              lines={lines}
              search={search}
              wrap={wrap === "on"}
              following={!paused}
              onFollowingChange={setFollowing}
            />
            <p class="footnote">
              {dropped > 0 && `Newest ${formatNumber(lines.length)} of `}
              {plural(lines.length + dropped, "line")}
              {paused && " · paused"}
            </p>
          </>
        )}
      </Loaded>
    </Card>
  );
}
