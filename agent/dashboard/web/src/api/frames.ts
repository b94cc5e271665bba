/** Size of a gRPC frame header: a flag byte and a big-endian length. */
const HEADER_BYTES = 5;

/** Splits a gRPC response body, which arrives in arbitrary chunks, into messages. */
export class FrameDecoder {
  #pending: Uint8Array = new Uint8Array();

  /** Returns the messages that `chunk` completes. */
  push(chunk: Uint8Array): Uint8Array[] {
    const data = new Uint8Array(this.#pending.length + chunk.length);
    data.set(this.#pending);
    data.set(chunk, this.#pending.length);
    const view = new DataView(data.buffer);
    const messages = [];
    let offset = 0;
    while (offset + HEADER_BYTES <= data.length) {
      const end = offset + HEADER_BYTES + view.getUint32(offset + 1);
      if (end > data.length) break;
      messages.push(data.subarray(offset + HEADER_BYTES, end));
      offset = end;
    }
    this.#pending = data.subarray(offset);
    return messages;
  }
}
