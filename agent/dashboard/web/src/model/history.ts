// The rows of a stack's history.

import type { Timestamp } from "@bufbuild/protobuf/wkt";
import type { GitCommit, ListStackRevisionsResponse, RevisionResult } from "@/generated";

export interface HistoryRow {
  key: string;
  /** For a manual change, the revision that was the latest at its time. */
  number: bigint;
  /** Of an expired revision, only the marker is left. */
  kind: "current" | "retained" | "expired" | "manual";
  time?: Timestamp;
  user: string;
  origin: string;
  description: string;
  commit?: GitCommit;
  result: RevisionResult;
}

/** Returns the revisions, the manual changes and the deploys of expired revisions, newest first. */
export function historyRows({ revisions, markers }: ListStackRevisionsResponse): HistoryRow[] {
  const rows: HistoryRow[] = [];
  markers.forEach((marker, index) => {
    const { revision, manual, time, user, origin, description, commit, result } = marker;
    if (!manual && revisions.some(({ number }) => number === revision)) return;
    const kind = manual ? "manual" : "expired";
    const key = `marker ${index}`;
    rows.push({ key, number: revision, kind, time, user, origin, description, commit, result });
  });

  for (const revision of revisions) {
    const { number, current, changedAt, createdAt, origin, description, commit, result } = revision;
    const kind = current ? "current" : "retained";
    const time = changedAt ?? createdAt;
    const user = revision.author?.user ?? revision.changedBy.join(", ");
    rows.push({
      key: String(number),
      number,
      kind,
      time,
      user,
      origin,
      description,
      commit,
      result,
    });
  }

  // The sort is stable, so manual changes stay above the revision that they changed.
  return rows.sort((left, right) => Number(right.number - left.number));
}
