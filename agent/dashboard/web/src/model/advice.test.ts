import assert from "node:assert/strict";
import { test } from "node:test";
import { parseAdvice } from "./advice";

function markdown(message: string, withLinks = true): string {
  return parseAdvice(message, withLinks)
    .map(({ text, code, href }) => (href ? `[${text}](${href})` : (text ?? `\`${code}\``)))
    .join("");
}

test("commands become links that fit the sentence", () => {
  assert.equal(
    markdown("Find the cause with `ctl service logs a_b`. `ctl ingress ls` shows why."),
    "Find the cause in [the logs of a_b](/services/a_b/logs). [The Ingress page](/ingress) shows why.",
  );
  assert.equal(
    markdown('"w1" is dead; run "ctl node rm --force w1"'),
    '"w1" is dead; use [Remove on the page of w1](/nodes/w1)',
  );
});

test("a placeholder leads to the list", () => {
  assert.equal(markdown("`ctl node promote NODE`"), "[Promote on the node's page](/nodes)");
});

test("a command stays if no view does its work, or if links are off", () => {
  for (const message of ["run `ctl cluster unlock`", "run `ctl stack rollback a --skip-jobs`"])
    assert.equal(markdown(message), message);
  assert.equal(markdown("run `ctl token ls`", false), "run `ctl token ls`");
});
