import assert from "node:assert/strict";
import { test } from "node:test";
import { ConsequenceKind } from "@/generated";
import { kindName, parseRefusal, questionsOf } from "./consent";

test("a refusal becomes one question for each known kind", () => {
  const detail = [
    "other-data /srv/shop data\tmoves a",
    "auth-outage sso_auth\tstops b",
    "from-the-future x\tdoes c",
    "other-data shop_db\tmoves d",
    "other-data shop_db\tmoves d",
  ].join("\n");
  const questions = questionsOf(parseRefusal(detail));
  assert.deepEqual(
    questions.map(({ kind, descriptions }) => [kindName(kind), ...descriptions]),
    [
      ["other-data", "moves a", "moves d"],
      ["auth-outage", "stops b"],
    ],
  );
  assert.deepEqual(parseRefusal(""), []);
});

test("an answer does not cover a further consequence of its kind", () => {
  const keyOf = (...descriptions: string[]) =>
    questionsOf(
      descriptions.map((description) => ({ kind: ConsequenceKind.OTHER_DATA, description })),
    )[0]?.key;
  assert.equal(keyOf("moves a"), keyOf("moves a"));
  assert.notEqual(keyOf("moves a"), keyOf("moves a", "moves b"));
});
