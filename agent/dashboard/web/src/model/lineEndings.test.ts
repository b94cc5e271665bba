import assert from "node:assert/strict";
import { test } from "node:test";
import { withLineEndingsOf } from "./lineEndings";

test("an edit in a text area keeps the line endings", () => {
  assert.equal(withLineEndingsOf("a\r\nb\nc\r", "a\nb\nc\n"), "a\r\nb\nc\r");
  assert.equal(withLineEndingsOf("a\r\n", "a\nb\n"), "a\r\nb\r\n");
  assert.equal(withLineEndingsOf("a\n", "a\nb\n"), "a\nb\n");
});
