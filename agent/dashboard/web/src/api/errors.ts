import { Code, ConnectError } from "@connectrpc/connect";

const RETRY_INTERVAL_MS = 1000;

/** Returns the message of any thrown value, without a status code prefix. */
export function errorMessage(error: unknown): string {
  const { rawMessage, code } = ConnectError.from(error);
  return rawMessage || Code[code];
}

/** Returns whether repeating the failed call may succeed. */
export function isTransient(error: unknown): boolean {
  return [
    Code.Unavailable,
    Code.Unknown,
    Code.Internal,
    Code.Canceled,
    Code.Aborted,
    Code.DeadlineExceeded,
    Code.ResourceExhausted,
  ].includes(ConnectError.from(error).code);
}

/** Waits before a retry, with jitter so that browsers do not reconnect all at once. */
export function retryDelay(): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, RETRY_INTERVAL_MS * (1 + Math.random())));
}

/** Runs `attempt` until it succeeds, fails permanently or is aborted. Reports every failure. */
export async function withRetries(
  abort: AbortSignal,
  attempt: () => Promise<void>,
  onError: (error: unknown) => void,
) {
  while (!abort.aborted) {
    try {
      return await attempt();
    } catch (error) {
      if (abort.aborted) return;
      onError(error);
      if (!isTransient(error)) return;
    }
    await retryDelay();
  }
}
