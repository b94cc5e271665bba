import { RocketIcon } from "lucide-preact";
import { Link } from "wouter-preact";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { paths } from "@/model/paths";
import { cluster } from "@/state/cluster";
import { Card } from "@/ui/Card";
import { Empty, Loaded } from "@/ui/states";
import { Time } from "@/ui/text";
import { Commit } from "@/views/git/summary";
import { ResultBadge } from "@/views/stacks/markers";

const MAX_DEPLOYS = 4;

export function RecentDeploys() {
  const version = cluster.stacks.list.map(({ meta }) => meta?.version).join();
  const query = useQuery(
    (options) => api.stacks.listStackRevisions({ limit: MAX_DEPLOYS }, options),
    [],
    { version },
  );
  return (
    <Card title="Recent deploys">
      <Loaded query={query}>
        {({ revisions }) =>
          revisions.length === 0 ? (
            <Empty icon={RocketIcon} title="Nothing deployed yet" />
          ) : (
            <ul class="list">
              {revisions.map(
                ({
                  stack,
                  number,
                  description,
                  origin,
                  createdAt,
                  changedAt,
                  changedBy,
                  commit,
                  result,
                }) => (
                  <li key={`${stack}/${number}`}>
                    <div>
                      <Link href={`${paths.stack(stack)}/revisions?revision=${number}`}>
                        {stack} <span class="muted">#{number}</span>
                      </Link>{" "}
                      <ResultBadge result={result} />
                      <small>
                        {description || origin}
                        {!commit && changedBy.length > 0 && ` by ${changedBy.join(", ")}`}
                      </small>
                      {commit && (
                        <small>
                          <Commit commit={commit} />
                        </small>
                      )}
                    </div>
                    <small>
                      <Time value={changedAt ?? createdAt} />
                    </small>
                  </li>
                ),
              )}
            </ul>
          )
        }
      </Loaded>
    </Card>
  );
}
