// The wording of OOM kills, as in proto/src/api/oom_kills.rs.

import type { OomKills } from "@/generated";
import { formatBytes, plural } from "./format";

type Kills = Pick<OomKills, "count" | "memoryLimitBytes" | "reachedLimit">;

export function describeOomKills(kills: Kills): string {
  return `${plural(kills.count, "OOM kill")} (${describeCause(kills)})`;
}

function describeCause({ memoryLimitBytes, reachedLimit }: Kills): string {
  const limit = formatBytes(memoryLimitBytes);
  if (reachedLimit) return `memory limit ${limit}`;
  return `node out of memory, ${memoryLimitBytes ? `limit ${limit} not reached` : "no limit"}`;
}
