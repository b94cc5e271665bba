// Repeats a call while it waits for another operation. See `shoal-wait` in the API guide.

import type { Transport } from "@connectrpc/connect";
import { ErrorReason } from "@/generated";
import { errorInfo, errorMessage } from "./errors";

/** The leader answers at once, and keeps a ticket for 5 seconds. */
const REPEAT_DELAY_MS = 1500;
/** Time for which a waiting call is repeated while the cluster has no leader. */
const ELECTION_TIMEOUT_MS = 60_000;
const TICKET_BYTES = 6;

/** The view that shows a wait to the user. */
export interface Attendant {
  /** Receives the leader's description of the wait, and an empty string when it is over. */
  onWait: (message: string) => void;
  /** Returns whether the user still wants the call to wait. */
  isPresent: () => boolean;
}

let attendant: Attendant | undefined;

/** Runs `action`, whose calls wait for their turn while `view` is present. */
export async function attend<T>(view: Attendant, action: () => Promise<T>): Promise<T> {
  attendant = view;
  try {
    return await action();
  } finally {
    view.onWait("");
    if (attendant === view) attendant = undefined;
  }
}

/**
 * Repeats `attempt` with the same ticket until it no longer waits. An attempt is never aborted,
 * because it may commit, and the user must then see its result.
 */
async function awaitTurn<T>(view: Attendant, attempt: (wait: string) => Promise<T>): Promise<T> {
  const bytes = crypto.getRandomValues(new Uint8Array(TICKET_BYTES));
  const ticket = Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
  const start = performance.now();
  let latestWait: number | undefined;

  while (true) {
    const seconds = Math.floor((performance.now() - start) / 1000);
    try {
      return await attempt(`${ticket},${seconds}`);
    } catch (error) {
      const { reason } = errorInfo(error);
      const hasJustWaited =
        latestWait !== undefined && performance.now() - latestWait < ELECTION_TIMEOUT_MS;
      if (reason === ErrorReason.WAITING) {
        latestWait = performance.now();
        view.onWait(errorMessage(error));
      } else if (reason !== ErrorReason.NO_LEADER || !hasJustWaited) {
        throw error;
      }
    }

    await new Promise((resolve) => setTimeout(resolve, REPEAT_DELAY_MS));
    if (!view.isPresent()) throw new Error("you ended its wait for another operation");
  }
}

/** Wraps a transport. An interceptor would not do, because each attempt needs its own timeout. */
export function takingTurns(transport: Transport): Transport {
  return {
    stream: transport.stream,
    unary(method, signal, timeoutMs, header, input, values) {
      const headers = new Headers(header);
      const send = () => transport.unary(method, signal, timeoutMs, headers, input, values);
      if (!attendant) return send();

      return awaitTurn(attendant, (wait) => {
        headers.set("shoal-wait", wait);
        return send();
      });
    },
  };
}
