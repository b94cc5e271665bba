// The deploys and manual changes of a stack, which outlive its revisions.

import { api } from "@/api/client";
import { type Query, useQuery } from "@/api/hooks";
import { RevisionResult, type StackMarker } from "@/generated";
import { sentenceCase } from "@/model/format";
import { cluster } from "@/state/cluster";
import type { Tone } from "@/state/status";
import { Badge } from "@/ui/Badge";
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

const RESULT_TONES: Partial<Record<RevisionResult, Tone>> = {
  [RevisionResult.IN_PROGRESS]: "busy",
  [RevisionResult.FAILED]: "bad",
  [RevisionResult.ROLLING_BACK]: "bad",
  [RevisionResult.ROLLED_BACK]: "bad",
  [RevisionResult.CANCELED]: "warning",
  [RevisionResult.REPLACED]: "neutral",
};

/** Shows the result of a revision's rollout, unless it has succeeded. */
export function ResultBadge({ result }: { result: RevisionResult }) {
  const tone = RESULT_TONES[result];
  return tone ? <Badge tone={tone} label={sentenceCase(RevisionResult[result])} /> : null;
}

/** Shows the commit and its author, or else what a user has changed. */
export function MarkerSummary({ marker }: { marker: StackMarker }) {
  const { commit, description, user, result } = marker;
  return (
    <span>
      {commit ? <Commit commit={commit} /> : description}
      {!commit && user && <span class="muted"> by {user}</span>} <ResultBadge result={result} />
    </span>
  );
}
