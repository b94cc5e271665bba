import assert from "node:assert/strict";
import { test } from "node:test";
import { findMatch, literalPattern } from "./logSearch";

const matches = (text: string, line: string) =>
  new RegExp(literalPattern(text).replace("(?i)", ""), "i").test(line);

test("a search matches its text literally, also across color codes", () => {
  for (const [text, line, expected] of [
    ["fatal: the", "\x1b[1;31mFATAL\x1b[0m: the ledger", true],
    ["a.c", "abc", false],
    ["a|b", "a", false],
    [String.raw`f(x)[0]{1}^$+*?\d`, String.raw`-f(x)[0]{1}^$+*?\d-`, true],
  ] as const)
    assert.equal(matches(text, line), expected, text);
});

test("letters outside ASCII are spelled in both cases", () => {
  assert.equal(literalPattern("Öl"), "(?i)(?:Ö|ö)l");
});

test("an empty search has no pattern, and a long search stays within the limit", () => {
  assert.equal(literalPattern(""), "");
  assert.equal(literalPattern("a ".repeat(100)), `(?i)${"a ".repeat(100)}`);
});

test("a pattern is found anywhere in a long line", () => {
  const line = `${"x".repeat(10_000)} Error 503`;
  assert.deepEqual(findMatch(line, String.raw`(?i)error \d+`), [10_001, 10_010]);
  assert.deepEqual(findMatch(line, literalPattern("error 503")), [10_001, 10_010]);
  for (const pattern of ["", "error", "(?P<code>5)"])
    assert.equal(findMatch(line, pattern), undefined);
});
