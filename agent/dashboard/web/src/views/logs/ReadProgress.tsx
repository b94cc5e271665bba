import type { LogQuery, LogResult } from "./query";

/** Says whether all stored lines have been read, and names the nodes whose lines are missing. */
export function ReadProgress({ query, result }: { query: LogQuery; result: LogResult }) {
  const { isComplete, missingNodes } = result;
  const activity = query.grep || query.requests ? "search" : "read";
  const outcome = missingNodes.length > 0 ? "incomplete" : "complete";
  return (
    <span role="status">
      {isComplete ? `${activity} ${outcome}` : `${activity}ing…`}
      {missingNodes.length > 0 && (
        <strong class="missing-nodes">: {missingNodes.join(", ")} did not respond</strong>
      )}
    </span>
  );
}
