// The parts of the Git views that other pages show. The rest loads on demand.

import { GitBranchIcon, Trash2Icon } from "lucide-preact";
import { Link } from "wouter-preact";
import { type GitCommit, type GitSource, GitSourceState } from "@/generated";
import { sentenceCase } from "@/model/format";
import { paths } from "@/model/paths";
import { describeRelations } from "@/model/pipeline";
import { cluster } from "@/state/cluster";
import type { Status, Tone } from "@/state/status";
import { Badge } from "@/ui/Badge";
import type { ButtonStyle } from "@/ui/Button";
import { DialogButton } from "@/ui/Dialog";
import { lazy } from "@/ui/lazy";
import { lazyDialog } from "@/ui/lazyDialog";
import { NotFound, Page } from "@/ui/Page";
import { Notice } from "@/ui/states";

export const GitPanel = lazy(async () => (await import("./GitPanel")).GitPanel);
const SourceDialog = lazyDialog(async () => (await import("./SourceDialog")).SourceDialog);
const RemovePreviewDialog = lazyDialog(
  async () => (await import("./pipeline/previewDialogs")).RemovePreviewDialog,
);

const TONES: Partial<Record<GitSourceState, Tone>> = {
  [GitSourceState.PENDING]: "busy",
  [GitSourceState.BUILDING]: "busy",
  [GitSourceState.DEPLOYING]: "busy",
  [GitSourceState.SYNCED]: "good",
  [GitSourceState.AWAITING_APPROVAL]: "warning",
  [GitSourceState.RETRYING]: "warning",
  [GitSourceState.SUSPENDED]: "warning",
  [GitSourceState.FAILED]: "bad",
  [GitSourceState.UNREACHABLE]: "bad",
};

export function gitStatus({ state, preview }: GitSource): Status {
  if (preview?.removal) return { tone: "neutral", label: "Removing" };
  return { tone: TONES[state] ?? "neutral", label: sentenceCase(GitSourceState[state]) };
}

export function Commit({ commit }: { commit?: GitCommit }) {
  if (!commit) return null;
  return (
    <span>
      <code title={commit.id}>{commit.id.slice(0, 7)}</code> <bdi>{commit.subject}</bdi>
      {commit.author && (
        <span class="muted">
          {" "}
          by <bdi>{commit.author}</bdi>
        </span>
      )}
    </span>
  );
}

/** Shows the branch, tag or commit that a source deploys. */
export function Reference({ source: { preview, spec } }: { source: GitSource }) {
  return <bdi>{preview?.branch || spec?.reference || "Default branch"}</bdi>;
}

export function DeployFromGitButton() {
  return (
    <DialogButton icon={GitBranchIcon} dialog={<SourceDialog />}>
      Deploy from Git
    </DialogButton>
  );
}

export function RemovePreviewButton({ stack, variant }: ButtonStyle & { stack: string }) {
  return (
    <DialogButton
      icon={Trash2Icon}
      variant={variant}
      dialog={<RemovePreviewDialog stack={stack} />}
    >
      Remove preview
    </DialogButton>
  );
}

/** Shows the state of a stack's source, with a link to its pipeline. */
export function GitSummary({ stack }: { stack: string }) {
  const source = cluster.gitSources.named(stack);
  if (!source) return null;
  return (
    <div>
      <Badge {...gitStatus(source)} />
      {describeRelations(cluster.gitSources.list, source).map((relation) => (
        <small key={relation}>
          <Link href={paths.git(stack)}>{relation}</Link>
        </small>
      ))}
    </div>
  );
}

export function PreviewNotice({ source }: { source?: GitSource }) {
  if (!source?.preview) return null;
  const { parent, branch, data } = source.preview;
  return (
    <Notice tone="neutral" title={`This stack is a preview of ${parent}`}>
      It deploys the branch <bdi>{branch}</bdi> and is removed with it.{" "}
      {data && `Its data started as a copy from ${data}. `}
      <Link href={paths.git(source.stack)}>Show the pipeline</Link>
    </Notice>
  );
}

/** Points to the Git tab, unless the stack runs its newest commit with all of its settings. */
export function GitNotice({ source }: { source?: GitSource }) {
  if (!source) return null;
  const isSynced = source.state === GitSourceState.SYNCED && !source.preview?.removal;
  if (isSynced && source.ineffectiveSettings.length === 0) return null;
  const { tone, label }: Status = isSynced
    ? { tone: "warning", label: "Some settings are unused or overridden" }
    : gitStatus(source);
  return (
    <Notice tone={tone} title={`Git source of ${source.stack}: ${label.toLowerCase()}`}>
      <Link href={paths.git(source.stack)}>Show the sync</Link>
    </Notice>
  );
}

/** Lists the sources that have not created their stacks yet. */
export function UndeployedSources() {
  return cluster.gitSources.list
    .filter(({ stack }) => !cluster.stacks.named(stack))
    .map((source) => <GitNotice key={source.id} source={source} />);
}

/** The page of a stack that does not exist, but may have a source. */
export function UndeployedStackPage({ name }: { name: string }) {
  const source = cluster.gitSources.named(name);
  if (!source) return <NotFound what={`Stack ${name}`} />;
  return (
    <Page
      title={name}
      parent={{ label: "Stacks", href: "/stacks" }}
      status={{ tone: "neutral", label: source.preview?.removal ? "Removing" : "Not deployed yet" }}
    >
      <GitPanel source={source} />
    </Page>
  );
}
