// Hooks for data that `Watch` does not deliver, and for calls that change the cluster.

import { signal } from "@preact/signals";
import { useEffect, useState } from "preact/hooks";
import type { Remedy } from "@/model/advice";
import { pageVisible } from "@/state/page";
import { errorInfo, errorMessage, isTransient } from "./errors";
import { keepLoading, type LoadOptions, type Schedule } from "./reload";

/** Counts completed actions. Every query reloads after an action. */
const actionCount = signal(0);

export interface Query<T> {
  data?: T;
  error?: string;
  /** What the error recommends. */
  remedies?: Remedy[];
}

interface QueryOptions<T> extends Schedule<T> {
  /** Reloads when this value changes, and shows the previous result meanwhile. */
  version?: unknown;
}

/** Like `useEffect`, with a signal that is aborted on cleanup. */
export function useAbortableEffect(run: (abort: AbortSignal) => unknown, inputs: unknown[]) {
  useEffect(() => {
    const controller = new AbortController();
    run(controller.signal);
    return () => controller.abort();
  }, inputs);
}

/** Loads the data that `keys` identify. Retries after errors, and pauses in a hidden tab. */
export function useQuery<T>(
  load: (options: LoadOptions) => Promise<T>,
  keys: (string | number | bigint | undefined)[],
  { version, ...schedule }: QueryOptions<T> = {},
): Query<T> {
  const key = keys.join("\n");
  const [result, setResult] = useState<Query<T> & { key: string }>({ key });
  const visible = pageVisible.value;

  useAbortableEffect(
    (abort) =>
      visible &&
      keepLoading(load, schedule, abort, {
        data: (data) => setResult({ key, data }),
        // Only an outage keeps the previous result. After a refusal, a reload would show none.
        error: (error) =>
          setResult((previous) => ({
            ...(previous.key === key && isTransient(error) && previous),
            key,
            error: errorMessage(error),
            remedies: errorInfo(error).remedies,
          })),
      }),
    [key, version, visible, actionCount.value],
  );

  return result.key === key ? result : {};
}

interface ActionState {
  busy: boolean;
  error: string;
  /** What the error recommends. */
  remedies?: Remedy[];
}

/** Tracks the progress and the error of a call that the user starts. */
export function useAction() {
  const [state, setState] = useState<ActionState>({ busy: false, error: "" });
  const run = async (action: () => Promise<unknown>) => {
    setState({ busy: true, error: "" });
    try {
      await action();
      setState({ busy: false, error: "" });
      actionCount.value++;
    } catch (error) {
      setState({ busy: false, error: errorMessage(error), remedies: errorInfo(error).remedies });
    }
  };
  return { ...state, run };
}

/** Returns `value` once it has stopped changing for `delayMs`. */
export function useDebounced<T>(value: T, delayMs: number): T {
  const [settled, setSettled] = useState(value);
  useEffect(() => {
    const timer = setTimeout(() => setSettled(value), delayMs);
    return () => clearTimeout(timer);
  }, [value, delayMs]);
  return settled;
}
