// The badge of each kind of object. The managers judge services and stacks; see `HealthVerdict`.

import { timestampMs } from "@bufbuild/protobuf/wkt";
import {
  type Alert,
  AlertCondition,
  AlertSeverity,
  type ClusterVolume,
  Health,
  HealthLevel,
  HealthState,
  type HealthVerdict,
  ManualState,
  type MirrorStatus,
  MirrorVerificationResult,
  type Node,
  NodeAvailability,
  NodeCondition,
  NodeRole,
  NodeState,
  type OomKills,
  type Service,
  type Task,
  TaskActivity,
  TaskState,
  type VolumeOperation,
  VolumeOperationKind,
  VolumePhase,
  VolumeProtection,
  VolumeState,
} from "@/generated";
import { capitalize, plural, sentenceCase } from "@/model/format";
import { describeOomKills } from "@/model/oomKills";
import { describeKill } from "@/model/progress";
import { alertsAbout, cluster, type LiveService, type LiveStack, tasksOfNode } from "./cluster";
import { now } from "./page";

/** How long a task must run after a failure before it is shown as healthy. */
const RECOVERY_PERIOD_MS = 60_000;
const OOM_ALERT_PERIOD_MS = 600_000;
const TONES_BY_URGENCY = ["bad", "warning", "busy", "good", "neutral"] as const;

export type Tone = (typeof TONES_BY_URGENCY)[number];

export interface Status {
  tone: Tone;
  label: string;
}

const status = (tone: Tone, label: string): Status => ({ tone, label });

export function isProblem({ tone }: Status): boolean {
  return tone === "bad" || tone === "warning";
}

/** Compares statuses so that the most urgent sorts first. */
export function byUrgency(a: Status, b: Status): number {
  return TONES_BY_URGENCY.indexOf(a.tone) - TONES_BY_URGENCY.indexOf(b.tone);
}

/** Returns whether a task occupies its slot, as opposed to being part of the slot's history. */
export function isCurrent(task: Task): boolean {
  if (task.desiredState >= TaskState.SHUTDOWN) return false;
  return (
    isRunning(task) ||
    task.jobIteration >= (cluster.services.get(task.serviceId)?.job?.iteration ?? 0n)
  );
}

function isLost(task: Task): boolean {
  return cluster.nodes.get(task.nodeId)?.status?.state === NodeState.DOWN;
}

/** Returns whether the task's node has not connected since the cluster was restored. */
function isUnknown(task: Task): boolean {
  return cluster.nodes.get(task.nodeId)?.status?.state === NodeState.UNKNOWN;
}

export function isRunning(task: Task): boolean {
  return (
    task.status?.state === TaskState.RUNNING &&
    task.status.manualState !== ManualState.STOPPED &&
    !isLost(task) &&
    !isUnknown(task)
  );
}

export function hasFailed(task: Task): boolean {
  return task.status?.state === TaskState.FAILED || task.status?.state === TaskState.REJECTED;
}

function isRecovering(task: Task): boolean {
  if (task.failures === 0) return false;
  const since = task.status?.since;
  return !isRunning(task) || !since || now.value - timestampMs(since) < RECOVERY_PERIOD_MS;
}

/** Returns whether the kernel has killed a process as recently as the `oom_kill` alert reports. */
export function hasRecentOomKill(kills?: OomKills): boolean {
  return !!kills?.lastAt && now.value - timestampMs(kills.lastAt) < OOM_ALERT_PERIOD_MS;
}

export function taskStatus(task: Task): Status {
  const state = task.status?.state ?? TaskState.NEW;
  if (hasFailed(task)) return status("bad", task.status?.oomKilled ? "Out of memory" : "Failed");
  if (state === TaskState.COMPLETE) return status("neutral", "Completed");
  if (state > TaskState.RUNNING) return status("neutral", "Stopped");
  if (isLost(task)) return status("bad", "Lost");
  if (isUnknown(task)) return status("warning", "Unknown");
  if (task.desiredState >= TaskState.SHUTDOWN) return status("neutral", "Stopping");
  if (task.status?.manualState === ManualState.STOPPED) return status("neutral", "Stopped");
  if (task.status?.manualState === ManualState.PAUSED) return status("neutral", "Paused");
  if (task.status?.health === Health.UNHEALTHY) return status("bad", "Unhealthy");
  if (isRecovering(task)) return status("warning", "Restarted");
  if (hasRecentOomKill(task.status?.oomKills)) return status("warning", "OOM kill");
  if (task.status?.activity === TaskActivity.AWAITING_PORTS) return status("busy", "Starting");
  if (state === TaskState.RUNNING) return status("good", "Running");
  if (task.waitingFor) return status("warning", "Waiting");
  return state <= TaskState.PENDING ? status("warning", "Pending") : status("busy", "Starting");
}

/** Explains a task's state. Empty if the task runs normally. */
export function taskReason(task: Task): string {
  const { killedAfter, oomKills } = task.status ?? {};
  const kills = [killedAfter && describeKill(killedAfter), oomKills && describeOomKills(oomKills)];
  return [stateCause(task), ...kills].filter(Boolean).join("; ");
}

function stateCause(task: Task): string {
  const reason = task.status?.error || task.stopReason || task.waitingFor;
  if (reason) return reason;
  if (task.status?.state !== TaskState.RUNNING) return task.status?.message ?? "";
  if (isLost(task)) return "its node is down";
  if (task.status.manualState === ManualState.STOPPED) return task.status.message;
  if (task.status.health === Health.UNHEALTHY) return task.status.message;
  if (task.status.activity === TaskActivity.AWAITING_PORTS) return task.status.message;
  if (isRecovering(task)) return `restarted after ${plural(task.failures, "failure")}`;
  return task.volumeWarning || task.status.mountWarning;
}

export function alertStatus({ severity, condition }: Alert): Status {
  const label =
    condition === AlertCondition.OOM_KILL
      ? "Out of memory"
      : sentenceCase(AlertCondition[condition]?.replace(/^SERVICE_/, ""));
  return status(severity === AlertSeverity.CRITICAL ? "bad" : "warning", label);
}

export function isJob(service: Service): boolean {
  const mode = service.spec?.mode?.mode.case;
  return mode === "replicatedJob" || mode === "globalJob";
}

export function isStopped({ health }: LiveService): boolean {
  return health?.state === HealthState.STOPPED || health?.state === HealthState.STOPPING;
}

const HEALTH_TONES: Partial<Record<HealthLevel, Tone>> = {
  [HealthLevel.GOOD]: "good",
  [HealthLevel.CHANGING]: "busy",
  [HealthLevel.WARNING]: "warning",
  [HealthLevel.CRITICAL]: "bad",
};

function healthStatus(health?: HealthVerdict): Status {
  if (!health) return status("neutral", "Unknown");
  const remark = health.remark && ` (${health.remark})`;
  return status(HEALTH_TONES[health.level] ?? "neutral", capitalize(health.label) + remark);
}

export const serviceStatus = (service: LiveService) => healthStatus(service.health);
export const stackStatus = (stack: LiveStack) => healthStatus(stack.health);

export function nodeStatus(node: Node): Status {
  if (node.status?.unschedulableReason?.condition === NodeCondition.HOST_SHUTDOWN) {
    return node.status.state === NodeState.READY
      ? status("busy", "Shutting down")
      : status("neutral", "Shut down");
  }
  if (node.status?.state === NodeState.DOWN) return status("bad", "Down");
  if (node.status?.state !== NodeState.READY) return status("warning", "Unknown");
  if (node.status.unschedulableReason?.condition === NodeCondition.RESTARTING) {
    return status("busy", "Restarting");
  }
  if (node.spec?.availability === NodeAvailability.DRAIN) {
    return tasksOfNode(node.id).some(isRunning)
      ? status("busy", "Draining")
      : status("neutral", "Drained");
  }
  const [alert] = alertsAbout(node.id);
  if (alert) return alertStatus(alert);
  if (node.status.unschedulableReason) return status("warning", "Unschedulable");
  if (node.status.encryption?.error) return status("warning", "Cannot encrypt");
  if (node.spec?.availability === NodeAvailability.PAUSE) return status("neutral", "Paused");
  return status("good", "Ready");
}

export function nodeRole(node: Node): string {
  if (node.spec?.role !== NodeRole.MANAGER) return "Worker";
  return node.leader ? "Leader" : "Manager";
}

export function runningOperation({ operation }: ClusterVolume): VolumeOperation | undefined {
  return operation && operation.phase < VolumePhase.SUCCEEDED ? operation : undefined;
}

const PROTECTION_TONES: Partial<Record<VolumeProtection, Status["tone"]>> = {
  [VolumeProtection.PROTECTED]: "good",
  [VolumeProtection.UNPROTECTED]: "warning",
  [VolumeProtection.DEGRADED]: "warning",
  [VolumeProtection.WAITING]: "bad",
};

export function protectionStatus({ protection, resyncPercent }: MirrorStatus): Status {
  const progress = resyncPercent === undefined ? "" : ` (${resyncPercent}%)`;
  const label = sentenceCase(VolumeProtection[protection]) + progress;
  return status(PROTECTION_TONES[protection] ?? "busy", label);
}

const VERIFICATION_TONES: Partial<Record<MirrorVerificationResult, Status["tone"]>> = {
  [MirrorVerificationResult.EQUAL]: "good",
  [MirrorVerificationResult.DIFFERENT]: "bad",
  [MirrorVerificationResult.REPAIRED]: "warning",
};

/** Returns the result of the last comparison of a mirror's copies. */
export function verificationStatus({ mirror }: ClusterVolume): Status {
  const result = mirror?.verification?.result ?? MirrorVerificationResult.UNSPECIFIED;
  const tone = VERIFICATION_TONES[result];
  return tone
    ? status(tone, sentenceCase(MirrorVerificationResult[result]))
    : status("neutral", "Never");
}

export function volumeStatus(volume: ClusterVolume): Status {
  const operation = runningOperation(volume);
  if (operation)
    return status("busy", `${sentenceCase(VolumeOperationKind[operation.kind])} in progress`);
  if (volume.state === VolumeState.REMOVED) return status("bad", "Deleted");
  if (volume.state !== VolumeState.READY)
    return status("neutral", sentenceCase(VolumeState[volume.state]));
  if (cluster.nodes.get(volume.nodeId)?.status?.state !== NodeState.READY)
    return status("bad", "Unreachable");
  if (volume.mirrorStatus?.protection === VolumeProtection.WAITING)
    return status("bad", "Unavailable");
  if (volume.mirrorStatus?.filesystemProblem) return status("bad", "Filesystem problem");
  return volume.backup?.error ? status("warning", "Backup failed") : status("good", "Ready");
}
