import assert from "node:assert/strict";
import { test } from "node:test";
import { create } from "@bufbuild/protobuf";
import { GetUsageHistoryResponseSchema, UsagePointSchema } from "@/generated";
import { applicationCharts } from "./charts";
import { LATENCY_BOUNDS } from "./latency";

const history = (...points: { requests?: { total: bigint } }[]) =>
  create(GetUsageHistoryResponseSchema, { points, latencyBoundsSeconds: LATENCY_BOUNDS });

test("requests are charted for a route, also after its removal", () => {
  const hasRequests = (...args: Parameters<typeof applicationCharts>) =>
    applicationCharts(...args).some(({ title }) => title === "Requests");
  assert.equal(hasRequests(history({}), true), true);
  assert.equal(hasRequests(history({ requests: { total: 1n } }), false), true);
  assert.equal(hasRequests(history({}), false), false);
});

test("a latency spike is shown as a range, and leads to the requests in that range or above", () => {
  const chart = applicationCharts(history(), true).find(({ title }) => title === "Latency");
  for (const [bucket, range, filter] of [
    [0, "< 5 ms", {}],
    [8, "1–2.5 s", { slower: "1" }],
    [11, "> 10 s", { slower: "10" }],
  ] as const) {
    const latencyBuckets = [...Array(bucket).fill(0n), 3n];
    const point = create(UsagePointSchema, { requests: { latencyBuckets } });
    assert.equal(chart?.format(chart.series[0].measure(point) ?? 0), range);
    assert.deepEqual(chart?.requestFilter?.(point), filter);
  }
});
