// The badge of each kind of object. The managers judge them; see `HealthVerdict`.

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
  NodeRole,
  type OomKills,
  type Service,
  type Task,
  TaskActivity,
  TaskState,
  type VolumeOperation,
  VolumePhase,
  VolumeProtection,
} from "@/generated";
import { capitalize, plural, sentenceCase } from "@/model/format";
import { describeOomKills } from "@/model/oomKills";
import { describeKill } from "@/model/progress";
import { cluster, type LiveService, type LiveStack } from "./cluster";
import { now } from "./page";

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

export function isRunning(task: Task): boolean {
  return (
    task.status?.state === TaskState.RUNNING &&
    task.status.manualState !== ManualState.STOPPED &&
    task.health?.state !== HealthState.LOST &&
    task.health?.state !== HealthState.UNKNOWN
  );
}

export function hasFailed(task: Task): boolean {
  return task.status?.state === TaskState.FAILED || task.status?.state === TaskState.REJECTED;
}

/** Returns the task's recent problem that still matters, if it has one. */
function recentProblem({ health }: Task) {
  return health?.recentProblems.find(
    ({ expiresAt }) => expiresAt && now.value < timestampMs(expiresAt),
  );
}

/** Returns whether a standalone container's OOM kill is as recent as the `oom_kill` alert reports. */
export function hasRecentOomKill(kills?: OomKills): boolean {
  return !!kills?.lastAt && now.value - timestampMs(kills.lastAt) < OOM_ALERT_PERIOD_MS;
}

export function taskStatus(task: Task): Status {
  const recent = recentProblem(task);
  return recent ? status("warning", capitalize(recent.label)) : healthStatus(task.health);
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
  if (task.health?.state === HealthState.LOST) return "its node is down";
  if (task.status.manualState === ManualState.STOPPED) return task.status.message;
  if (task.status.health === Health.UNHEALTHY) return task.status.message;
  if (task.status.activity === TaskActivity.AWAITING_PORTS) return task.status.message;
  if (task.failures > 0 && recentProblem(task))
    return `restarted after ${plural(task.failures, "failure")}`;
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
export const nodeStatus = (node: Node) => healthStatus(node.health);
export const volumeStatus = (volume: ClusterVolume) => healthStatus(volume.health);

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
