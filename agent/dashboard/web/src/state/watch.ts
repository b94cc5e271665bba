// Keeps `cluster` current through one `Watch` call, which resumes after a lost connection. A change
// of the user's permissions ends the call, so the watch also keeps `user` current.

import { Code, ConnectError } from "@connectrpc/connect";
import { batch, signal } from "@preact/signals";
import { api } from "@/api/client";
import { errorMessage, withRetries } from "@/api/errors";
import { reportChange } from "@/api/reload";
import { openStream } from "@/api/stream";
import { Control, type WatchResponse } from "@/generated";
import { applyEvent, cluster } from "./cluster";
import { setUser } from "./user";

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
  let index: bigint | undefined;
  /** Whether the batches since the last synced response have had events. */
  let hasEvents = false;
  /** The methods that no unpublished change affects. Undefined without such changes. */
  let unaffected: string[] | undefined;
  /** Resolves once `user` has the permissions of the open call. */
  let identified: Promise<void> | undefined;
  let identityRequests = 0;
  let lastContact = new Date();
  let publishTimer: number | undefined;

  const identify = async () => {
    const request = ++identityRequests;
    const identity = await api.tokens.whoAmI({}, { signal: abort });
    if (request === identityRequests && !abort.aborted) setUser(identity);
  };

  const publish = () =>
    batch(() => {
      publishTimer = undefined;
      if (!synced || abort.aborted) return;
      for (const collection of collections) collection.publish();
      const { loaded, lost } = connection.peek();
      if (!loaded || lost) connection.value = { loaded: true };
      if (lost) unaffected = [];
      if (unaffected) reportChange(unaffected);
      unaffected = undefined;
    });

  const onMessage = async (response: WatchResponse) => {
    // Asked any earlier, the answer could miss a change that does not end this call.
    identified ??= identify();
    if (response.reset) {
      resumeToken = "";
      for (const collection of collections) collection.clear();
    }
    response.events.forEach(applyEvent);
    hasEvents ||= response.events.length > 0;
    synced = response.synced;
    if (!synced) return identified;

    // A new leader causes events without a commit.
    if (hasEvents || response.index !== index) {
      const methods = response.unaffectedMethods;
      unaffected = unaffected?.filter((method) => methods.includes(method)) ?? methods;
    }
    hasEvents = false;
    resumeToken = response.resumeToken;
    index = response.index;
    lastContact = new Date();

    await identified;
    if (publishTimer) return;
    publishTimer = window.setTimeout(publish, connection.peek().loaded ? PUBLISH_DELAY_MS : 0);
  };

  const watch = async () => {
    identified = undefined;
    await openStream(
      Control.method.watch,
      { resumeToken, omitTaskSpecs: true },
      { abort, onMessage, idleTimeoutMs: IDLE_TIMEOUT_MS },
    ).done;
    throw new ConnectError("the manager ended the watch", Code.Unavailable);
  };

  abort.addEventListener("abort", () => {
    batch(() => {
      connection.value = { loaded: false };
      for (const collection of collections) {
        collection.clear();
        collection.publish();
      }
    });
  });
  return withRetries(abort, watch, (error) => {
    synced = false;
    connection.value = { ...connection.peek(), lost: { reason: errorMessage(error), lastContact } };
    // Drops what a demoted user may not see without waiting for the next attempt, which asks again.
    identify().catch(() => {});
  });
}
