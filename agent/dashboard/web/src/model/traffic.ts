// The wording of holds and traffic verdicts, as in proto/src/api/traffic.rs.

import { durationMs } from "@bufbuild/protobuf/wkt";
import {
  type AnswerTotals,
  type ServiceVerdict,
  TrafficOutcome,
  type TrafficVerdict,
  UpdateHoldKind,
  UpdateState,
  type UpdateStatus,
} from "@/generated";
import { formatDuration } from "./progress";

const HELD = "the update is held to compare both versions";
const OUTCOMES: Record<TrafficOutcome, string> = {
  [TrafficOutcome.UNSPECIFIED]: HELD,
  [TrafficOutcome.SUSPECTED]: HELD,
  [TrafficOutcome.CLEARED]: "the new version has stopped failing",
  [TrafficOutcome.NO_VERDICT]:
    "no verdict: the new version has errors, but they do not prove it broken",
  [TrafficOutcome.WORSE_THAN_OLD]: "the new version fails far more clients than the old",
  [TrafficOutcome.NEVER_WORKED]: "the new version has served nobody",
};

function share(totals?: AnswerTotals): string {
  return `${totals?.failed ?? 0} of ${totals?.requests ?? 0}`;
}

function withCounts(text: string, verdict?: TrafficVerdict): string {
  if (!verdict) return text;
  return `${text} (failed requests: new version ${share(verdict.new)}, old version ${share(verdict.old)})`;
}

function describeVerdict(verdict?: TrafficVerdict): string {
  return withCounts(OUTCOMES[verdict?.outcome ?? TrafficOutcome.SUSPECTED], verdict);
}

export function describeServiceVerdict({ service, verdict }: ServiceVerdict): string {
  return `${service}: ${describeVerdict(verdict)}`;
}

/**
 * Describes why an update is held, or that it has continued without a verdict. The message of a failed
 * update already has its verdict.
 */
export function describeTrial(update: UpdateStatus): string | undefined {
  const { hold, traffic, awaitedCanary, state } = update;
  if (awaitedCanary && state === UpdateState.UPDATING)
    return `the update waits for the canary of ${awaitedCanary}`;

  switch (hold?.kind) {
    case UpdateHoldKind.SUSPICION:
      return describeVerdict(traffic);
    case UpdateHoldKind.CANARY: {
      const duration = formatDuration(hold.duration ? durationMs(hold.duration) : 0);
      return withCounts(`the canary is on trial for ${duration}`, traffic);
    }
    case UpdateHoldKind.APPROVAL:
      return withCounts("the canary waits for approval", traffic);
  }
  return traffic?.outcome === TrafficOutcome.NO_VERDICT ? describeVerdict(traffic) : undefined;
}
