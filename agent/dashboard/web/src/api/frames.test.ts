import assert from "node:assert/strict";
import { test } from "node:test";
import { FrameDecoder } from "./frames";

test("messages are decoded wherever the body is split", () => {
  const body = Uint8Array.of(0, 0, 0, 0, 2, 7, 8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 9);
  for (let split = 0; split <= body.length; split++) {
    const decoder = new FrameDecoder();
    const messages = [...decoder.push(body.slice(0, split)), ...decoder.push(body.slice(split))];
    assert.deepEqual(
      messages.map((message) => [...message]),
      [[7, 8], [], [9]],
    );
  }
});
