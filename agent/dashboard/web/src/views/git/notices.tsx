// Explains the state of a Git source, and what its last sync has found.

import { type GitSource, GitSourceState, type GitSync } from "@/generated";
import { capitalize } from "@/model/format";
import { summarizeMissing } from "@/model/gitAnswers";
import { canEdit } from "@/state/user";
import { DialogButton } from "@/ui/Dialog";
import { Notice } from "@/ui/states";
import { Message, Time } from "@/ui/text";
import { Removal } from "./pipeline/Removal";
import { ApproveDialog, RejectDialog } from "./reviewDialogs";
import { Commit, gitStatus } from "./summary";

export function SourceNotices({ source }: { source: GitSource }) {
  const { ineffectiveSettings, forge, state } = source;
  const verdicts = source.sync?.verdicts ?? [];
  return (
    <>
      <StateNotice source={source} />
      <Warnings
        title="Some settings are unused or overridden"
        messages={ineffectiveSettings.map(({ description }) => capitalize(description))}
      />
      <Warnings
        title="The commit is deployed, but some of its requests fail"
        messages={
          state === GitSourceState.SYNCED ? verdicts.map(({ description }) => description) : []
        }
      />
      {forge?.error && (
        <Notice tone="warning" title="Cannot post the result on the commit">
          {capitalize(forge.error)}
        </Notice>
      )}
    </>
  );
}

function Warnings({ title, messages }: { title: string; messages: string[] }) {
  if (messages.length === 0) return null;
  return (
    <Notice tone="warning" title={title}>
      {messages.map((message) => (
        <div key={message}>
          <Message text={message} />
        </div>
      ))}
    </Notice>
  );
}

function WaitingNotice({ stack, sync }: { stack: string; sync: GitSync }) {
  const needs = sync.missing && summarizeMissing(sync.missing);
  return (
    <Notice
      tone="warning"
      title={needs ? `A commit needs ${needs}` : "A commit waits for approval"}
    >
      <div class="column">
        <Commit commit={sync.commit} />
        {canEdit(stack) && (
          <div class="row">
            <DialogButton variant="primary" dialog={<ApproveDialog stack={stack} sync={sync} />}>
              Review
            </DialogButton>
            <DialogButton dialog={<RejectDialog stack={stack} sync={sync} />}>Reject</DialogButton>
          </div>
        )}
      </div>
    </Notice>
  );
}

function RetryNotice({ source: { sync, retryAt, maxAttempts } }: { source: GitSource }) {
  return (
    <Notice tone="warning" title="The sync will be tried again">
      <Message text={sync?.error ?? ""} />
      {retryAt && (
        <div>
          Attempt {sync?.attempts} of {maxAttempts} has failed. Next attempt:{" "}
          <Time value={retryAt} />
        </div>
      )}
    </Notice>
  );
}

function StateNotice({ source }: { source: GitSource }) {
  const { stack, sync, state, preview } = source;
  if (preview?.removal) {
    return (
      <Notice tone="neutral" title="This preview is being removed">
        <Removal preview={preview} />
      </Notice>
    );
  }
  if (sync && state === GitSourceState.AWAITING_APPROVAL)
    return <WaitingNotice stack={stack} sync={sync} />;
  if (state === GitSourceState.RETRYING) return <RetryNotice source={source} />;
  if (state === GitSourceState.SYNCED && sync?.alreadyFailing.length) {
    return (
      <Notice tone="warning" title="Some services were already failing before this commit">
        {sync.alreadyFailing.join(", ")}
      </Notice>
    );
  }
  if (state === GitSourceState.SYNCED && sync?.unchanged) {
    return (
      <Notice tone="neutral" title="Nothing to deploy">
        The latest commit changes none of the stack's inputs, so manual changes stay too.
      </Notice>
    );
  }

  const explanations: Partial<Record<GitSourceState, [title: string, detail?: string]>> = {
    [GitSourceState.FAILED]: [
      `The commit failed${sync?.rolledBack ? " and was rolled back" : ""}`,
      sync?.error,
    ],
    [GitSourceState.REJECTED]: [`The commit was rejected by ${sync?.reviewedBy}`],
    [GitSourceState.CANCELED]: ["Another change has canceled the sync"],
    [GitSourceState.SUSPENDED]: ["New commits are not deployed", capitalize(source.suspension)],
    [GitSourceState.HELD]: ["The sync is postponed", capitalize(source.hold)],
    [GitSourceState.UNREACHABLE]: ["Cannot read the repository", source.pollError],
  };
  const [title, detail = ""] = explanations[state] ?? [];
  return (
    title && (
      <Notice tone={gitStatus(source).tone} title={title} remedies={sync?.remedies} shared>
        {detail}
      </Notice>
    )
  );
}
