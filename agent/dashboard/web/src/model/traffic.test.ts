import assert from "node:assert/strict";
import { test } from "node:test";
import { create } from "@bufbuild/protobuf";
import { TrafficOutcome, UpdateHoldKind, UpdateStatusSchema } from "@/generated";
import { describeTrial } from "./traffic";

const COUNTS = "(failed requests: new version 40 of 41, old version 2 of 300)";

test("holds and a missing verdict show the counts of both versions", () => {
  const { SUSPECTED, NO_VERDICT, CLEARED, NEVER_WORKED } = TrafficOutcome;
  for (const [kind, outcome, expected] of [
    [UpdateHoldKind.SUSPICION, SUSPECTED, "the update is held to compare both versions"],
    [UpdateHoldKind.CANARY, SUSPECTED, "the canary is on trial for 10m"],
    [UpdateHoldKind.APPROVAL, SUSPECTED, "the canary waits for approval"],
    [
      undefined,
      NO_VERDICT,
      "no verdict: the new version has errors, but they do not prove it broken",
    ],
    [undefined, CLEARED, undefined],
    [undefined, NEVER_WORKED, undefined],
  ] as const) {
    const update = create(UpdateStatusSchema, {
      hold: kind === undefined ? undefined : { kind, duration: { seconds: 600n } },
      traffic: {
        outcome,
        new: { requests: 41n, failed: 40n },
        old: { requests: 300n, failed: 2n },
      },
    });
    assert.equal(describeTrial(update), expected && `${expected} ${COUNTS}`);
  }
});
