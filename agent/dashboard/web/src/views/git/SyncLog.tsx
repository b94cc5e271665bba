import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { errorMessage, withRetries } from "@/api/errors";
import { useAbortableEffect } from "@/api/hooks";
import { openStream } from "@/api/stream";
import { type GitSource, GitSources, type WatchGitSyncResponse } from "@/generated";
import { Card } from "@/ui/Card";
import { Notices } from "@/ui/states";

/** The log scrolls with new lines while its end is at most this far out of view. */
const FOLLOW_MARGIN_PX = 40;

/** Streams the log of the source's latest sync. */
export function SyncLog({ source: { stack, sync, state } }: { source: GitSource }) {
  const [log, setLog] = useState("");
  const [error, setError] = useState("");
  const element = useRef<HTMLPreElement>(null);
  const follows = useRef(true);

  useAbortableEffect(
    (abort) => {
      const read = () => {
        let text = "";
        const onMessage = (response: WatchGitSyncResponse) => {
          text += response.log + response.waits;
          setLog(text);
          setError("");
        };
        const request = { stack, follow: true };
        return openStream(GitSources.method.watchGitSync, request, { abort, onMessage }).done;
      };
      return withRetries(abort, read, (failure) => setError(errorMessage(failure)));
    },
    [stack, sync?.number, sync?.attempts, state],
  );
  useLayoutEffect(() => {
    if (follows.current) element.current?.scrollTo(0, element.current.scrollHeight);
  }, [log]);

  return (
    <Card title="Build log">
      <Notices tone="warning" messages={[error]} />
      <pre
        ref={element}
        class="console git-log"
        // biome-ignore lint/a11y/noNoninteractiveTabindex: the log must scroll with the keyboard
        tabIndex={0}
        onScroll={({ currentTarget: { scrollHeight, scrollTop, clientHeight } }) => {
          follows.current = scrollHeight - scrollTop - clientHeight <= FOLLOW_MARGIN_PX;
        }}
      >
        {log || "No output yet."}
      </pre>
    </Card>
  );
}
