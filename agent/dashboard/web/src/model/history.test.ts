import assert from "node:assert/strict";
import { test } from "node:test";
import { create } from "@bufbuild/protobuf";
import { ListStackRevisionsResponseSchema } from "@/generated";
import { historyRows } from "./history";

test("manual changes and expired deploys are listed between the revisions", () => {
  const listed = create(ListStackRevisionsResponseSchema, {
    revisions: [
      { number: 4n, current: true, author: { user: "git:shop" } },
      { number: 3n, changedBy: ["ann", "bob"] },
      { number: 2n, author: { user: "git:shop" } },
    ],
    markers: [
      { revision: 4n, user: "git:shop" },
      { revision: 2n, manual: true, user: "bob" },
      { revision: 2n, manual: true, user: "ann" },
      { revision: 2n, user: "git:shop" },
      { revision: 1n, user: "root" },
    ],
  });
  assert.deepEqual(
    historyRows(listed).map(({ number, kind, user }) => `${number} ${kind} ${user}`),
    [
      "4 current git:shop",
      "3 retained ann, bob",
      "2 manual bob",
      "2 manual ann",
      "2 retained git:shop",
      "1 expired root",
    ],
  );
});
