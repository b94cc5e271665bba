import assert from "node:assert/strict";
import { test } from "node:test";
import { create } from "@bufbuild/protobuf";
import { LogEntrySchema } from "@/generated";
import { toLogLine } from "./logs";
import { parseRequests } from "./requests";

function parse(...texts: string[]) {
  const entry = (text: string) =>
    create(LogEntrySchema, { serviceName: "shop_web", line: new TextEncoder().encode(text) });
  return parseRequests(texts.map((text) => toLogLine(entry(text))));
}

test("requests are listed newest first, apart from dropped requests and notices", () => {
  const { requests, unrecorded, notices } = parse(
    '{"request_id":"a","host":"shop.lan","path":"/<b>","status":500,"stack_revision":3}',
    '{"dropped":4}',
    "the disk was full",
    "the disk was full",
    '{"dropped":5}',
    '{"request_id":"b","status":503}',
  );
  assert.deepEqual(
    requests.map(({ id, service, url, stackRevision }) => [id, service, url, stackRevision]),
    [
      ["b", "shop_web", "", 0],
      ["a", "shop_web", "shop.lan/<b>", 3],
    ],
  );
  assert.deepEqual([unrecorded, notices], [9, ["the disk was full"]]);
});

test("a value of the wrong type counts as unknown", () => {
  const { requests, notices } = parse('{"status":"500","method":{"type":"img"}}', "null");
  assert.deepEqual([requests[0]?.status, requests[0]?.method, notices], [0, "", ["null"]]);
});
