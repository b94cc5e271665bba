import { signal } from "@preact/signals";
import { XIcon } from "lucide-preact";
import { useState } from "preact/hooks";
import { navigate } from "wouter-preact/use-browser-location";
import { errorMessage, withRetries } from "@/api/errors";
import { type Query, useAbortableEffect } from "@/api/hooks";
import { openStream } from "@/api/stream";
import {
  Control,
  type DeployStackResponse,
  RolloutState,
  type RolloutStatus,
  type ServiceProgress,
  type Stack,
  type StackRollout,
  StackRolloutState,
} from "@/generated";
import { nameOf } from "@/model/objects";
import { paths } from "@/model/paths";
import { describeKilledTask, describeProgress } from "@/model/progress";
import { cluster, servicesOfStack } from "@/state/cluster";
import { now } from "@/state/page";
import type { Status } from "@/state/status";
import { onAccessLost } from "@/state/user";
import { Badge } from "@/ui/Badge";
import { IconButton } from "@/ui/Button";
import { Card } from "@/ui/Card";
import { Meter } from "@/ui/Meter";
import { Loaded, Notice, Notices } from "@/ui/states";
import { TrafficNotices } from "./TrafficNotices";

/** How long tasks must stay up before a rollout counts as complete. */
const MONITOR_PERIOD = { seconds: 2n };
const STACK_ARRIVAL_TIMEOUT_MS = 3000;
const STACK_ARRIVAL_INTERVAL_MS = 50;

const STATES: Record<RolloutState, Status> = {
  [RolloutState.IN_PROGRESS]: { tone: "busy", label: "In progress" },
  [RolloutState.DONE]: { tone: "good", label: "Complete" },
  [RolloutState.FAILED]: { tone: "bad", label: "Failed" },
};

const ROLLBACK_STATES: Partial<Record<StackRolloutState, Status>> = {
  [StackRolloutState.ROLLING_BACK]: { tone: "bad", label: "Rolling back" },
  [StackRolloutState.ROLLED_BACK]: { tone: "bad", label: "Rolled back" },
};

const FAILURES: Partial<Record<StackRolloutState, string>> = {
  [StackRolloutState.FAILED]: "failed",
  [StackRolloutState.ROLLING_BACK]: "failed and is being rolled back",
  [StackRolloutState.ROLLED_BACK]: "failed and was rolled back",
  [StackRolloutState.ROLLBACK_FAILED]: "failed and could not be rolled back",
};

/** The latest deploy or rollback from this tab, until its result has been seen. */
const latest = signal<DeployStackResponse>();

function alreadyFailing(service: string) {
  return `${service} is unchanged and was already failing, so it does not affect the result`;
}

function dismiss() {
  latest.value = undefined;
}

onAccessLost(dismiss);

/** Opens the stack's page with the progress of a deploy. */
export async function showRollout(deployed?: DeployStackResponse) {
  const name = nameOf(deployed?.stack);
  // The response can overtake the watch, and the page would then report a missing stack.
  const deadline = Date.now() + STACK_ARRIVAL_TIMEOUT_MS;
  while (!cluster.stacks.named(name) && Date.now() < deadline) {
    await new Promise((resolve) => setTimeout(resolve, STACK_ARRIVAL_INTERVAL_MS));
  }
  latest.value = deployed;
  navigate(paths.stack(name));
}

export function Rollout({ stack }: { stack: Stack }) {
  const deployed = latest.value;
  if (deployed?.stack?.id === stack.id)
    return <RolloutCard key={deployed} deployed={deployed} stack={stack} />;
  if (hasFailed(stack.rollout)) return <FailureNotice rollout={stack.rollout} />;
  return <TrafficNotices services={servicesOfStack(stack.id)} />;
}

function hasFailed(rollout?: StackRollout): rollout is StackRollout {
  return rollout !== undefined && rollout.state in FAILURES;
}

function FailureNotice({ rollout }: { rollout: StackRollout }) {
  const isCanceled = rollout.state === StackRolloutState.FAILED && rollout.cancellation !== "";
  const failure = isCanceled ? "was canceled" : FAILURES[rollout.state];
  const action = rollout.restoredRevision
    ? `rollback to revision ${rollout.restoredRevision}`
    : `deploy of revision ${rollout.revision}`;
  const reasons = [...rollout.reasons, ...rollout.rollbackReasons].join("; ");
  return (
    <Notice tone="bad" title={`The ${action} ${failure}`} remedies={rollout.remedies} shared>
      {reasons}
    </Notice>
  );
}

function ServiceMeter({ progress, tone }: { progress: ServiceProgress; tone: Status["tone"] }) {
  const { name, up, desired, activity } = progress;
  return (
    <Meter
      label={name}
      value={Number(up)}
      max={Number(desired)}
      tone={tone}
      detail={`${activity && `${activity} · `}${describeProgress(progress, now.value)}`}
    />
  );
}

function RolloutCard({ deployed, stack }: { deployed: DeployStackResponse; stack: Stack }) {
  const [progress, setProgress] = useState<Query<RolloutStatus>>({});
  useAbortableEffect(
    async (abort) => {
      const request = {
        services: deployed.awaited,
        monitor: MONITOR_PERIOD,
        stackId: deployed.stack?.id,
        rolloutNumber: deployed.stack?.rollout?.number,
      };
      const watch = () =>
        openStream(Control.method.watchRollout, request, {
          abort,
          onMessage: (data) => setProgress({ data }),
        }).done;
      await withRetries(abort, watch, (error) =>
        setProgress(({ data }) => ({ data, error: errorMessage(error) })),
      );
      // A finished rollout is not shown again after the user has left the page.
      abort.addEventListener("abort", () => latest.peek() === deployed && dismiss());
    },
    [deployed],
  );

  // The leader's record has the result that a reload would show.
  const isRecorded = stack.rollout?.number === deployed.stack?.rollout?.number;
  const failed = isRecorded && hasFailed(stack.rollout) ? stack.rollout : undefined;
  const status =
    (failed && ROLLBACK_STATES[failed.state]) ??
    STATES[progress.data?.state ?? RolloutState.IN_PROGRESS];
  const actions = (
    <span class="row" role="status">
      <Badge {...status} />
      <IconButton label="Dismiss" icon={XIcon} onClick={dismiss} />
    </span>
  );
  return (
    <Card title={`Rollout of revision ${deployed.stack?.revision}`} actions={actions} padded>
      <Loaded query={progress}>
        {({ services, reasons, remedies, rollout, killedTasks }) => (
          <>
            {services.map((service) => (
              <ServiceMeter key={service.name} progress={service} tone={status.tone} />
            ))}
            {failed ? (
              <FailureNotice rollout={failed} />
            ) : (
              <Notices
                tone={status.tone === "bad" ? "bad" : "warning"}
                messages={reasons}
                remedies={remedies}
              />
            )}
            <Notices
              tone="warning"
              messages={[...deployed.warnings, ...services.flatMap(({ warnings }) => warnings)]}
              remedies={deployed.remedies}
            />
            <Notices tone="warning" messages={killedTasks.map(describeKilledTask)} />
            <Notices tone="warning" messages={rollout?.alreadyFailing.map(alreadyFailing) ?? []} />
            <Notices tone="neutral" messages={deployed.notes} remedies={deployed.remedies} />
          </>
        )}
      </Loaded>
    </Card>
  );
}
