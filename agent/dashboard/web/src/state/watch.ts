// Keeps `cluster` current through one `Watch` call, which resumes after a lost connection.

import { Code, ConnectError } from "@connectrpc/connect";
import { batch, signal } from "@preact/signals";
import { errorMessage, withRetries } from "@/api/errors";
import { openStream } from "@/api/stream";
import { Control, type WatchResponse } from "@/generated";
import { applyEvent, cluster } from "./cluster";

/** The server sends a heartbeat every 5 seconds. */
const IDLE_TIMEOUT_MS = 12_000;
/** Changes within this time are rendered together. */
const PUBLISH_DELAY_MS = 100;

interface Connection {
  /** Whether `cluster` holds a complete state, which may be stale. */
  loaded: boolean;
  /** Set while the watch is interrupted. */
  lost?: { reason: string; lastContact: Date };
}

export const connection = signal<Connection>({ loaded: false });

/** Watches the cluster until `abort` is signaled. */
export function watchCluster(abort: AbortSignal) {
  const collections = Object.values(cluster);
  let resumeToken = "";
  let synced = false;
  let lastContact = new Date();
  let publishTimer: number | undefined;

  const publish = () =>
    batch(() => {
      publishTimer = undefined;
      if (!synced || abort.aborted) return;
      for (const collection of collections) collection.publish();
      const { loaded, lost } = connection.peek();
      if (!loaded || lost) connection.value = { loaded: true };
    });

  const onMessage = (response: WatchResponse) => {
    if (response.reset) {
      resumeToken = "";
      for (const collection of collections) collection.clear();
    }
    response.events.forEach(applyEvent);
    synced = response.synced;
    if (!synced) return;
    resumeToken = response.resumeToken;
    lastContact = new Date();
    if (publishTimer) return;
    publishTimer = window.setTimeout(publish, connection.peek().loaded ? PUBLISH_DELAY_MS : 0);
  };

  const watch = async () => {
    await openStream(
      Control.method.watch,
      { resumeToken, omitTaskSpecs: true },
      { abort, onMessage, idleTimeoutMs: IDLE_TIMEOUT_MS },
    ).done;
    throw new ConnectError("the manager ended the watch", Code.Unavailable);
  };

  abort.addEventListener("abort", () => {
    connection.value = { loaded: false };
  });
  return withRetries(abort, watch, (error) => {
    synced = false;
    connection.value = { ...connection.peek(), lost: { reason: errorMessage(error), lastContact } };
  });
}
