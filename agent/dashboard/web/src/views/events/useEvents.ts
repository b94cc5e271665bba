import { timestampFromMs } from "@bufbuild/protobuf/wkt";
import { useState } from "preact/hooks";
import { errorMessage, withRetries } from "@/api/errors";
import { type Query, useAbortableEffect } from "@/api/hooks";
import { openStream } from "@/api/stream";
import { Control, type HistoryEntry } from "@/generated";
import { connection } from "@/state/watch";

const MAX_EVENTS = 2000;
const RENDER_DELAY_MS = 200;

/** Follows the events that `include` accepts, newest first. Restarts when `key` changes. */
export function useEvents(
  include: (entry: HistoryEntry) => boolean,
  key: string,
): Query<HistoryEntry[]> {
  const [result, setResult] = useState<Query<HistoryEntry[]>>({});

  useAbortableEffect(
    (abort) => {
      let timer: number | undefined;
      // Each attempt reads the whole retained history, so a reconnect leaves no gap.
      const follow = () => {
        const entries: HistoryEntry[] = [];
        timer = undefined;
        const onMessage = (entry: HistoryEntry) => {
          if (include(entry)) entries.push(entry);
          if (entries.length > MAX_EVENTS) entries.shift();
          timer ??= window.setTimeout(() => {
            timer = undefined;
            if (!abort.aborted) setResult({ data: entries.toReversed() });
          }, RENDER_DELAY_MS);
        };
        return openStream(
          Control.method.watchHistory,
          { since: timestampFromMs(0) },
          { abort, onMessage },
        ).done;
      };
      withRetries(abort, follow, (error) => {
        clearTimeout(timer);
        setResult(({ data }) => ({ data, error: errorMessage(error) }));
      });
    },
    [key, connection.value.lost === undefined],
  );

  return result;
}
