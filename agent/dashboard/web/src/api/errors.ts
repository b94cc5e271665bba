import { BinaryReader } from "@bufbuild/protobuf/wire";
import { Code, ConnectError } from "@connectrpc/connect";
import { ErrorReason, RemedyKind } from "@/generated";
import type { Remedy } from "@/model/advice";

const RETRY_INTERVAL_MS = 1000;

/** Returns the message of any thrown value, without a status code prefix. */
export function errorMessage(error: unknown): string {
  const { rawMessage, code } = ConnectError.from(error);
  return rawMessage || Code[code];
}

/** Explains the TypeError with which `fetch` reports a network failure. Other errors stay. */
export function explainNetworkError(error: unknown, isChange = false): unknown {
  if (!(error instanceof TypeError)) return error;
  const doubt = isChange
    ? "; the request may have taken effect, so check before you repeat it"
    : "";
  return new ConnectError(`no response from the cluster${doubt}`, Code.Unavailable);
}

/** Returns the values of a length-delimited field of an encoded message. */
function fieldValues(message: Uint8Array, field: number): Uint8Array[] {
  const [reader, values] = [new BinaryReader(message), [] as Uint8Array[]];
  while (reader.pos < reader.len) {
    const [number, type] = reader.tag();
    if (number === field) values.push(reader.bytes());
    else reader.skip(type);
  }
  return values;
}

interface ErrorInfo {
  reason?: ErrorReason;
  /** The name of the object. */
  name?: string;
  /** The consequences that lack consent. See `parseRefusal`. */
  consequences?: string;
  /** The action that the message recommends. */
  remedies?: Remedy[];
}

/** Returns the contents of the google.rpc.ErrorInfo of a failed unary call. */
export function errorInfo(error: unknown): ErrorInfo {
  const info = ConnectError.from(error).details.find(
    (detail) => "type" in detail && detail.type === "google.rpc.ErrorInfo",
  );
  if (!(info?.value instanceof Uint8Array)) return {};
  const text = (message: Uint8Array, field: number) =>
    new TextDecoder().decode(fieldValues(message, field)[0]);
  // ErrorInfo has `reason = 1` and `metadata = 3`. A map entry has `key = 1` and `value = 2`.
  const metadata = new Map(
    fieldValues(info.value, 3).map((entry) => [text(entry, 1), text(entry, 2)]),
  );
  const remedy = {
    kind: RemedyKind[metadata.get("remedy") as keyof typeof RemedyKind],
    name: metadata.get("remedy_name") ?? "",
    command: metadata.get("remedy_command") ?? "",
    commandNote: metadata.get("remedy_command_note"),
  };
  return {
    reason: ErrorReason[text(info.value, 1) as keyof typeof ErrorReason],
    name: metadata.get("name"),
    consequences: metadata.get("consequences"),
    remedies: remedy.kind ? [remedy] : [],
  };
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
