import { cluster } from "@/state/cluster";

const MIN_INTERVAL_MS = 10_000;
const INTERVAL_PER_NODE_MS = 100;

/** Returns the polling interval for calls that query every node. It grows with the cluster. */
export function usageInterval(): number {
  return Math.max(MIN_INTERVAL_MS, cluster.nodes.list.length * INTERVAL_PER_NODE_MS);
}
