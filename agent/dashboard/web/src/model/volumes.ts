// What the pages of a volume say about its operations and copies, and what its forms suggest.

import { type ClusterVolume, type Volume, VolumeOperationKind, VolumePhase } from "@/generated";
import { volumeUsers } from "./objects";

const BACKUPS = [VolumeOperationKind.BACKUP, VolumeOperationKind.OFFLINE_BACKUP];

/** Returns the last operation, unless the result of a later backup attempt outdates it. */
export function latestOperation({ operation, backup }: ClusterVolume) {
  // A backup that cannot start, as on an unreachable node, leaves no operation.
  const hasEnded = operation && operation.phase >= VolumePhase.SUCCEEDED;
  return hasEnded && BACKUPS.includes(operation.kind) && backup?.error ? undefined : operation;
}

/** Returns a name for a restored copy of `name` that is not among the `taken` names. */
export function restoredName(name: string, taken: readonly string[]): string {
  for (let number = 1; ; number++) {
    const candidate = `${name}-restored${number > 1 ? `-${number}` : ""}`;
    if (!taken.includes(candidate)) return candidate;
  }
}

/** Returns when a stale copy ceased to be current and what replaced it, as far as that is known. */
export function replacementOf({ copyId }: Pick<Volume, "copyId">, record?: ClusterVolume) {
  const known = record?.replacements.findLast((entry) => entry.copyId === copyId);
  if (!known) {
    const stale = record?.staleCopies.find((entry) => entry.copyId === copyId);
    return { at: stale?.supersededAt, cause: "Another copy" };
  }
  const causes: Partial<Record<VolumeOperationKind, string>> = {
    [VolumeOperationKind.MOVE]: `A move to ${known.nodeName}`,
    [VolumeOperationKind.RESTORE]: `A restore on ${known.nodeName}`,
    [VolumeOperationKind.IMPORT]: `An import on ${known.nodeName}`,
  };
  return { at: known.replacedAt, cause: causes[known.operation] ?? `A copy on ${known.nodeName}` };
}

/**
 * Returns the names of the mirrored volumes that are unprotected during a move of `volume` to the
 * node `target`, or to the default node if that is empty.
 */
export function unprotectedByMove(
  volume: ClusterVolume,
  target: string,
  all: readonly ClusterVolume[],
): string[] {
  const users = volumeUsers(volume);
  const node = target || volume.mirror?.standby?.nodeId;
  const movesToo = (other: ClusterVolume) =>
    other.id === volume.id ||
    (other.nodeId === volume.nodeId && volumeUsers(other).some((user) => users.includes(user)));
  return all
    .filter((other) => movesToo(other) && other.mirror?.standby)
    .filter(({ mirror }) => mirror?.standby?.nodeId !== node)
    .map(({ name }) => name);
}
