// One stack of a pipeline: its commit, its state and its URLs.

import { RocketIcon } from "lucide-preact";
import { Link } from "wouter-preact";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { type GitFollow, type GitSource, GitSourceState } from "@/generated";
import { capitalize } from "@/model/format";
import { paths } from "@/model/paths";
import { countCommits } from "@/model/pipeline";
import { cluster, servicesOfStack } from "@/state/cluster";
import { isProblem, stackStatus } from "@/state/status";
import { canEdit, canManage } from "@/state/user";
import { Badge } from "@/ui/Badge";
import { DialogButton } from "@/ui/Dialog";
import { Message } from "@/ui/text";
import { RouteLink } from "@/views/ingress/RouteTable";
import { ApproveDialog } from "../reviewDialogs";
import { Commit, gitStatus, Reference, RemovePreviewButton } from "../summary";
import { Removal } from "./Removal";

const MAX_URLS = 3;

export function Environment({ source, isCurrent }: { source: GitSource; isCurrent: boolean }) {
  const { stack, preview } = source;
  const name = preview?.branch ?? stack;
  return (
    <article class="pipeline-environment" aria-label={name} aria-current={isCurrent}>
      <div class="pipeline-heading">
        <Link href={paths.git(stack)}>
          <bdi>{name}</bdi>
        </Link>
        <Badge {...gitStatus(source)} />
      </div>
      {preview?.removal ? <Removal preview={preview} /> : <Details source={source} />}
    </article>
  );
}

function Details({ source }: { source: GitSource }) {
  const { stack, state, deployed, sync, follow, preview, hold, suspension } = source;
  const hasOtherCommit = sync?.commit && sync.commit.id !== deployed?.id;
  const isWaiting = state === GitSourceState.AWAITING_APPROVAL;
  const reasons: Partial<Record<GitSourceState, string>> = {
    [GitSourceState.HELD]: hold,
    [GitSourceState.SUSPENDED]: suspension,
  };
  const reason = reasons[state];
  return (
    <>
      {!follow && !preview && (
        <small>
          <Reference source={source} />
        </small>
      )}
      <div>
        <small>Deployed commit</small>
        {deployed ? <Commit commit={deployed} /> : <span class="muted">None</span>}
      </div>
      {hasOtherCommit && (
        <div>
          <small>Latest commit</small>
          <Commit commit={sync.commit} />
        </div>
      )}
      {preview ? (
        preview.url && (
          <div>
            <RouteLink url={preview.url} />
          </div>
        )
      ) : (
        <Urls stack={stack} />
      )}
      <Problem stack={stack} />
      {reason && (
        <p class="muted">
          <Message text={capitalize(reason)} />
        </p>
      )}
      {follow && <Backlog follow={follow} />}
      {isWaiting && sync && canEdit(stack) && (
        <DialogButton
          variant="primary"
          icon={follow && RocketIcon}
          dialog={<ApproveDialog stack={stack} sync={sync} />}
        >
          {follow ? "Promote" : "Review commit"}
        </DialogButton>
      )}
      {preview && canManage(stack) && <RemovePreviewButton variant="quiet" stack={stack} />}
    </>
  );
}

/** Shows the stack's own status if it has a problem, which a synced source does not reveal. */
function Problem({ stack: name }: { stack: string }) {
  const stack = cluster.stacks.named(name);
  const status = stack && stackStatus(stack);
  if (!status || !isProblem(status)) return null;
  return (
    <div class="row">
      <Link href={paths.stack(name)}>Services</Link> <Badge {...status} />
    </div>
  );
}

function Backlog({ follow: { stack, commits } }: { follow: GitFollow }) {
  if (commits.length === 0) return null;
  return (
    <details>
      <summary>
        {countCommits(commits)} behind {stack}
      </summary>
      {commits.map((commit, index) => (
        <p key={index}>
          <Commit commit={commit} />
        </p>
      ))}
    </details>
  );
}

/** Only the managers know a route's public port, so this asks them whenever the routes change. */
function Urls({ stack }: { stack: string }) {
  const services = servicesOfStack(cluster.stacks.named(stack)?.id ?? "none");
  const routes = services.flatMap(({ spec }) => spec?.routes ?? []);
  const { data = [] } = useQuery(
    async (options) =>
      routes.length > 0 ? (await api.ingress.listRoutes({ stack }, options)).routes : [],
    [stack],
    { version: routes.map(({ host, path, tls }) => `${tls} ${host}${path}`).join() },
  );
  const urls = data.filter(({ route }) => !route?.redirect).map(({ url }) => url);
  if (urls.length === 0) return null;
  return (
    <div>
      {urls.slice(0, MAX_URLS).map((url) => (
        <div key={url}>
          <RouteLink url={url} />
        </div>
      ))}
      {urls.length > MAX_URLS && <small>and {urls.length - MAX_URLS} more</small>}
    </div>
  );
}
