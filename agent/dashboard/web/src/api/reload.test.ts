import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { durationFromMs, timestampFromMs } from "@bufbuild/protobuf/wkt";
import { Code, ConnectError } from "@connectrpc/connect";
import {
  afterFirst,
  CALLED_METHODS,
  keepLoading,
  type LoadOptions,
  reportChange,
  type Schedule,
  untilFirst,
} from "./reload";

const TICK_MS = 100;

/** The time of a commit, with the methods that it does not affect. */
type Commit = number | [number, ...string[]];

/** Runs a query of routes and tokens for a simulated minute. Counts its loads. */
async function countLoads(t: TestContext, schedule: Schedule<0>, commits: Commit[], code?: Code) {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const controller = new AbortController();
  let loads = 0;
  const load = async ({ contextValues }: LoadOptions): Promise<0> => {
    contextValues.get(CALLED_METHODS)?.add("Routes").add("Tokens");
    loads++;
    if (code) throw new ConnectError("refused", code);
    return 0;
  };
  const ended = keepLoading(load, schedule, controller.signal, { data() {}, error() {} });

  for (let time = 0; time < 60_000; time += TICK_MS) {
    await new Promise(setImmediate);
    for (const commit of commits) {
      const [at, ...unaffected] = typeof commit === "number" ? [commit] : commit;
      if (at === time) reportChange(unaffected);
    }
    t.mock.timers.tick(TICK_MS);
  }
  controller.abort();
  await ended;
  return loads;
}

const CASES: [string, Schedule<0>, commits: Commit[], loads: number, Code?][] = [
  ["a live query is silent while nothing changes", { live: true }, [], 1],
  ["a live query follows each commit", { live: true }, [5000, 9000], 3],
  ["a burst of commits causes one reload", { live: true }, [100, 200, 300], 2],
  ["a commit that affects no call is ignored", { live: true }, [[5000, "Routes", "Tokens"]], 1],
  ["a commit that affects one call is followed", { live: true }, [[5000, "Routes"]], 2],
  ["an unrelated commit hides no earlier one", { live: true }, [100, [100, "Routes", "Tokens"]], 2],
  ["another query ignores commits", {}, [5000], 1],
  ["samples are polled", { intervalMs: 25_000 }, [5000], 3],
  ["a result can end the polling", { live: true, intervalMs: () => undefined }, [], 1],
  ["a missing object may appear", { live: true }, [5000], 2, Code.NotFound],
  ["a denied query is not repeated", { live: true }, [5000], 1, Code.PermissionDenied],
];

for (const [name, schedule, commits, loads, code] of CASES) {
  test(name, async (t) => assert.equal(await countLoads(t, schedule, commits, code), loads));
}

test("only an expiry that a timer can reach causes a reload", (t) => {
  t.mock.timers.enable({ apis: ["Date"], now: 10_000 });
  const until = (...times: number[]) => untilFirst([undefined, ...times.map(timestampFromMs)]);
  assert.equal(until(5000, 30_000, 20_000), 11_000);
  assert.equal(until(5000, 2 ** 32), undefined);
  assert.equal(afterFirst([undefined, durationFromMs(9000), durationFromMs(0)]), 1000);
  assert.equal(afterFirst([undefined]), undefined);
});
