// Gives a title and a link to each finding in the cluster status, which `ctl status` prints too.
// The managers decide what is unprotected.

import {
  type BackupCoverage,
  type BackupGap,
  type ClusterVolume,
  type GetClusterStatusResponse,
  type HealthCount,
  VolumeProtection,
} from "@/generated";
import { capitalize, plural } from "./format";
import { paths } from "./paths";

/** The Backups page lists the others. */
const MAX_BACKUP_GAPS = 5;

export interface ProtectionGap {
  title: string;
  detail: string;
  /** The page on which to close the gap. */
  href: string;
}

export function isGapOf(gap: BackupGap, { name, nodeName }: ClusterVolume): boolean {
  return gap.volume === name && (gap.node === "" || gap.node === nodeName);
}

function policyGaps({ policy, backedUpAt }: BackupCoverage): ProtectionGap[] {
  const href = "/backups";
  if (!policy) {
    const detail = "The cluster state and the local images are not backed up.";
    return [{ title: "No backup policy", detail, href }];
  }
  if (backedUpAt) return [];
  return [{ title: "No complete backup yet", detail: "The cluster cannot be restored.", href }];
}

/** Describes the volumes that the policy has yet to back up for the first time. */
export function describePending({ pending }: BackupCoverage): string {
  return `${plural(pending, "volume")} without a backup yet`;
}

function pendingGaps(coverage: BackupCoverage): ProtectionGap[] {
  if (coverage.pending === 0) return [];
  const detail = "Back up now, or wait for the schedule.";
  return [{ title: describePending(coverage), detail, href: "/backups" }];
}

function dataGaps(coverage: BackupCoverage, volumes: readonly ClusterVolume[]): ProtectionGap[] {
  const listed = coverage.gaps.slice(0, MAX_BACKUP_GAPS).map((gap) => {
    const volume = volumes.find((candidate) => isGapOf(gap, candidate));
    return {
      title: `Not covered by backups: ${gap.subject}`,
      detail: capitalize(gap.reason),
      href: volume ? paths.volume(volume.id) : "/backups",
    };
  });

  const others = coverage.gaps.length - listed.length + coverage.omittedGaps;
  if (others === 0) return listed;
  return [
    ...listed,
    { title: `Not covered by backups: ${others} more`, detail: "", href: "/backups" },
  ];
}

function mirrorGaps({ mirrors }: GetClusterStatusResponse): ProtectionGap[] {
  return Object.entries(mirrors)
    .filter(([, { protection }]) => protection !== VolumeProtection.PROTECTED)
    .map(([name, { message }]) => ({
      title: `Not protected by its mirror: volume ${name}`,
      detail: capitalize(message),
      href: paths.volume(name),
    }));
}

function notifierGaps({ healthy, total }: HealthCount): ProtectionGap[] {
  const href = "/alerts";
  if (total === 0) return [{ title: "No notifiers", detail: "Nobody is told about alerts.", href }];
  if (healthy === total) return [];
  const title = `${total - healthy} of ${plural(total, "notifier")} failing`;
  return [{ title, detail: "Alerts may not reach you.", href }];
}

/** Lists what is unprotected. The status of a limited viewer has none of these findings. */
export function protectionGaps(
  status: GetClusterStatusResponse,
  volumes: readonly ClusterVolume[],
): ProtectionGap[] {
  const { backupCoverage: coverage, notifiers } = status;
  return [
    ...(coverage
      ? [...policyGaps(coverage), ...pendingGaps(coverage), ...dataGaps(coverage, volumes)]
      : []),
    ...mirrorGaps(status),
    ...(notifiers ? notifierGaps(notifiers) : []),
  ];
}
