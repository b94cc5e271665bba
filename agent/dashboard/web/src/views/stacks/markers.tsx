// The deploys and manual changes of a stack, which outlive its revisions.

import { api } from "@/api/client";
import { type Query, useQuery } from "@/api/hooks";
import type { StackMarker } from "@/generated";
import { cluster } from "@/state/cluster";
import { Commit } from "@/views/git/summary";

/** Loads the markers of a stack, newest first. An empty name has none. */
export function useMarkers(stack: string): Query<StackMarker[]> {
  return useQuery(
    async (options) =>
      stack ? (await api.stacks.listStackRevisions({ stack, limit: 1 }, options)).markers : [],
    [stack],
    { version: cluster.stacks.named(stack)?.meta?.version },
  );
}

/** Shows the commit and its author, or else what a user has changed. */
export function MarkerSummary({ marker: { commit, description, user } }: { marker: StackMarker }) {
  if (commit) return <Commit commit={commit} />;
  return (
    <span>
      {description}
      {user && <span class="muted"> by {user}</span>}
    </span>
  );
}
