import assert from "node:assert/strict";
import { test } from "node:test";
import { parseRange, rangeQuery } from "./timeRange";

test("a range includes its last minute", () => {
  const time = Date.parse("2026-05-01T04:16:30Z");
  const query = new URLSearchParams(rangeQuery(time, time));
  assert.equal(query.get("from"), query.get("to"));

  assert.deepEqual(parseRange(query.get("from") ?? "", query.get("to") ?? ""), {
    since: Date.parse("2026-05-01T04:16:00Z"),
    until: Date.parse("2026-05-01T04:16:59.999Z"),
  });
  assert.deepEqual(parseRange("", ""), { since: 0, until: undefined });
});
