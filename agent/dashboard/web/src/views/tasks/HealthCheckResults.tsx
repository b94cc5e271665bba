import { timestampDate } from "@bufbuild/protobuf/wkt";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import type { Task } from "@/generated";
import { shortenLine } from "@/model/logs";

const MAX_RESULTS = 3;
const POLL_INTERVAL_MS = 10_000;

/** Shows a failing health check's command, and its latest results if the task's node has them. */
export function HealthCheckResults({ task }: { task: Task }) {
  const { data } = useQuery(
    (options) => api.containers.inspectContainer({ container: task.id }, options),
    [task.id],
    { intervalMs: POLL_INTERVAL_MS },
  );
  const results = data?.healthResults
    .slice(-MAX_RESULTS)
    .map(({ finishedAt, exitCode, output }) => {
      const time = finishedAt ? timestampDate(finishedAt).toLocaleTimeString() : "";
      return shortenLine(`${time}  exit code ${exitCode}  ${output.trim()}`);
    });
  return (
    <>
      <p>
        Health check: <code>{task.status?.healthCommand}</code>
      </p>
      {results?.length ? <pre class="console log-excerpt">{results.join("\n")}</pre> : null}
    </>
  );
}
