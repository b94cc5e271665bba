// Streaming calls, each on its own WebSocket. gRPC-Web cannot stream requests, and its response
// streams would use up the six HTTP/1.1 connections that a browser allows per host.

import {
  create,
  type DescMessage,
  type DescMethodStreaming,
  fromBinary,
  type MessageInitShape,
  type MessageShape,
  toBinary,
} from "@bufbuild/protobuf";
import { Code, ConnectError } from "@connectrpc/connect";
import { FrameDecoder } from "./frames";
import { checkSession, sessionKey } from "./session";

interface StreamOptions<O extends DescMessage> {
  abort: AbortSignal;
  /** Name or ID of the node that serves the call. */
  node?: string;
  /** Fails the call if the server sends nothing for this long. */
  idleTimeoutMs?: number;

  /** Handles a response. Returning a promise applies backpressure until it resolves. */
  onMessage: (message: MessageShape<O>) => unknown;
}

interface StreamCall<I extends DescMessage> {
  /** Sends another request of a bidirectional call. */
  send: (request: MessageInitShape<I>) => void;
  /** Resolves when the call ends successfully. Rejects if it fails or is aborted. */
  done: Promise<void>;
}

export function openStream<I extends DescMessage, O extends DescMessage>(
  method: DescMethodStreaming<I, O>,
  request: MessageInitShape<I>,
  { abort, node, idleTimeoutMs, onMessage }: StreamOptions<O>,
): StreamCall<I> {
  const key = sessionKey.peek();
  const origin = location.origin.replace(/^http/, "ws");
  const socket = new WebSocket(`${origin}/api/${method.parent.typeName}/${method.name}`);
  const { promise, resolve, reject } = Promise.withResolvers<void>();
  const frames = new FrameDecoder();
  const unsent: (string | Uint8Array<ArrayBuffer>)[] = [JSON.stringify({ key, node })];
  let idleTimer: number | undefined;

  const write = (data: (typeof unsent)[number]) => {
    if (socket.readyState === WebSocket.CONNECTING) unsent.push(data);
    if (socket.readyState === WebSocket.OPEN) socket.send(data);
  };
  const send = (message: MessageInitShape<I>) =>
    write(toBinary(method.input, create(method.input, message)));
  const onAbort = () => reject(new ConnectError("the call was canceled", Code.Canceled));
  const onLost = () => reject(new ConnectError("the connection was lost", Code.Unavailable));
  const restartIdleTimer = () => {
    clearTimeout(idleTimer);
    if (idleTimeoutMs) idleTimer = window.setTimeout(onLost, idleTimeoutMs);
  };
  const receive = async (data: string | ArrayBuffer) => {
    if (typeof data === "string") {
      const status: { code: number; message: string } = JSON.parse(data);
      if (status.code === 0) return resolve();
      const error = new ConnectError(status.message, status.code);
      checkSession(key, error);
      return reject(error);
    }
    restartIdleTimer();
    await Promise.all(
      frames.push(new Uint8Array(data)).map((frame) => onMessage(fromBinary(method.output, frame))),
    );
    write("ack");
  };

  socket.binaryType = "arraybuffer";
  socket.onopen = () => unsent.splice(0).forEach(write);
  socket.onmessage = ({ data }) => receive(data).catch(reject);
  socket.onclose = onLost;
  abort.addEventListener("abort", onAbort);
  if (abort.aborted) onAbort();
  restartIdleTimer();
  send(request);
  if (method.methodKind === "server_streaming") write("end");

  const done = promise.finally(() => {
    clearTimeout(idleTimer);
    abort.removeEventListener("abort", onAbort);
    socket.close();
  });
  return { send, done };
}
