// The decision about a sync that waits for approval.

import { useState } from "preact/hooks";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { GitSourceState, type GitSync, type StackPlan } from "@/generated";
import { capitalize, shortenDigests } from "@/model/format";
import { readAnswers, type Uploads } from "@/model/gitAnswers";
import { cluster } from "@/state/cluster";
import { canGrant } from "@/state/user";
import { DialogButton, FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { Loaded, Notice, Notices } from "@/ui/states";
import { PlanView } from "@/views/deploy/PlanView";
import { MissingInputFields } from "./MissingInputs";
import { Commit } from "./summary";
import { useTrust } from "./trust";

interface ReviewProps {
  stack: string;
  /** The sync that waited when the dialog was opened. The decision applies to no other. */
  sync: GitSync;
}

/** Approves the waiting commit, with the answers to everything that it lacks. */
export function ApproveDialog({ stack, sync }: ReviewProps) {
  const live = cluster.gitSources.named(stack);
  const query = useQuery(
    (options) => api.gitSources.getGitSource({ stack }, options),
    [stack, sync.number],
    { version: `${live?.sync?.number} ${live?.sync?.state}` },
  );
  const planned = query.data?.source?.sync;
  const isWaiting = planned?.state === GitSourceState.AWAITING_APPROVAL;
  const isCurrent = isWaiting && planned.number === sync.number;
  const { missing } = sync;
  const grants = missing?.grants.map(({ grant }) => grant) ?? [];
  const [uploads] = useState<Uploads>(() => new Map());
  const { trustEdits, onError, question } = useTrust(stack);

  const approve: SubmitHandler = async (field) => {
    const answers = missing && (await readAnswers(missing, field, uploads));
    await api.gitSources
      .reviewGitSync({ stack, sync: sync.number, approve: true, ...answers, trustEdits })
      .catch(onError);
    return missing ? `Syncing ${stack}` : "Approved the commit";
  };
  const followed = live?.follow?.stack;
  const verb = followed ? "Promote" : "Approve";
  return (
    <FormDialog
      wide
      title={followed ? `Promote from ${followed} to ${stack}?` : `Deploy this commit to ${stack}?`}
      submitLabel={grants.length > 0 ? `Grant and ${verb.toLowerCase()}` : verb}
      destructive={sync.consequences.length > 0}
      disabled={!isCurrent || !grants.every(canGrant)}
      onSubmit={approve}
    >
      <Commit commit={sync.commit} />
      {missing && <MissingInputFields missing={missing} uploads={uploads} />}
      <Notices tone="bad" messages={sync.consequences.map((effect) => `This commit ${effect}`)} />
      <Loaded query={query}>
        {({ plan }) =>
          isCurrent ? (
            plan && (followed ? <PromotionPlan plan={plan} /> : <PlanView plan={plan} />)
          ) : (
            <OutdatedNotice stack={stack} waiting={isWaiting ? planned : undefined} />
          )
        }
      </Loaded>
      {question}
    </FormDialog>
  );
}

/** The notes of a promotion quote commit subjects, in which nothing may become a link or a command. */
function PromotionPlan({ plan }: { plan: StackPlan }) {
  return (
    <>
      {plan.notes.length > 0 && (
        <Notice tone="neutral">
          {plan.notes.map((note, index) => (
            <div key={index}>{capitalize(shortenDigests(note))}</div>
          ))}
        </Notice>
      )}
      <PlanView plan={{ ...plan, notes: [] }} />
    </>
  );
}

function OutdatedNotice({ stack, waiting }: { stack: string; waiting?: GitSync }) {
  if (!waiting) return <Notice tone="warning">This sync no longer waits for approval.</Notice>;
  const dialog = <ApproveDialog key={waiting.number} stack={stack} sync={waiting} />;
  return (
    <Notice tone="warning" title="A newer sync has replaced this one">
      <div class="column">
        <Commit commit={waiting.commit} />
        <div class="row">
          <DialogButton dialog={dialog}>Review the newer sync</DialogButton>
        </div>
      </div>
    </Notice>
  );
}

export function RejectDialog({ stack, sync }: ReviewProps) {
  const reject = async () => {
    await api.gitSources.reviewGitSync({ stack, sync: sync.number, approve: false });
    return "Rejected the commit";
  };
  return (
    <FormDialog title="Reject this commit?" submitLabel="Reject" onSubmit={reject}>
      <Commit commit={sync.commit} />
      <p>The stack stays as it is until the next commit.</p>
    </FormDialog>
  );
}
