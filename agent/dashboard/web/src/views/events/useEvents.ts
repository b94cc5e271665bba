import { useState } from "preact/hooks";
import { errorMessage, withRetries } from "@/api/errors";
import { type Query, useAbortableEffect } from "@/api/hooks";
import { openStream } from "@/api/stream";
import { Control, type HistoryEntry } from "@/generated";
import { connection } from "@/state/watch";
import { type TimeBounds, toTimestamps } from "@/ui/TimeRange";

export const MAX_EVENTS = 2000;
const RENDER_DELAY_MS = 200;
/** How long to wait for a first event before showing the period as empty. */
const EMPTY_TIMEOUT_MS = 1000;

/** Follows the events that `include` accepts, newest first. Restarts when `key` changes. */
export function useEvents(
  include: (entry: HistoryEntry) => boolean,
  key: string,
  { since = 0, until }: TimeBounds,
): Query<HistoryEntry[]> {
  const [result, setResult] = useState<Query<HistoryEntry[]>>({});

  useAbortableEffect(
    (abort) => {
      // Each attempt reads the whole period, so a reconnect leaves no gap.
      const follow = async () => {
        const entries: HistoryEntry[] = [];
        let renderTimer: number | undefined;
        const show = () => {
          renderTimer = undefined;
          if (!abort.aborted) setResult({ data: entries.toReversed() });
        };
        const onMessage = (entry: HistoryEntry) => {
          if (include(entry)) entries.push(entry);
          if (entries.length > MAX_EVENTS) entries.shift();
          renderTimer ??= window.setTimeout(show, RENDER_DELAY_MS);
        };
        const emptyTimer = setTimeout(() => connection.peek().lost || show(), EMPTY_TIMEOUT_MS);
        try {
          const request = toTimestamps({ since, until });
          await openStream(Control.method.watchHistory, request, { abort, onMessage }).done;
          show();
        } finally {
          clearTimeout(emptyTimer);
          clearTimeout(renderTimer);
        }
      };
      withRetries(abort, follow, (error) => {
        setResult(({ data }) => ({ data, error: errorMessage(error) }));
      });
    },
    [key, since, until, connection.value.lost === undefined],
  );

  return result;
}
