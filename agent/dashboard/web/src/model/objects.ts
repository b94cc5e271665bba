// Naming, sorting and filtering of API objects.

import { type ClusterVolume, type Service, type Task, VolumeReplicas } from "@/generated";
import { shortId } from "./format";

export const collator = new Intl.Collator("en", { numeric: true });

export function nameOf(object?: { spec?: { name: string } }): string {
  return object?.spec?.name ?? "";
}

export function hasRoutes(service: Service): boolean {
  return Boolean(service.spec?.routes.length);
}

export function taskName(task: Task): string {
  return `${task.serviceName}.${task.slot || shortId(task.id)}`;
}

/** Sorts by name in natural order, so that node2 precedes node10. */
export function sortedBy<T>(items: Iterable<T>, name: (item: T) => string): T[] {
  return [...items].sort((a, b) => collator.compare(name(a), name(b)));
}

/** Returns whether `text` contains every word of `query`, ignoring case. */
export function matchesQuery(text: string, query: string): boolean {
  const haystack = text.toLowerCase();
  return query
    .toLowerCase()
    .split(/\s+/)
    .every((word) => haystack.includes(word));
}

/** Returns whether `name` matches a pattern of an access, in which "*" stands for any text. */
export function matchesPattern(pattern: string, name: string): boolean {
  const literals = pattern.split("*").map((part) => part.replace(/\W/g, "\\$&"));
  return new RegExp(`^${literals.join(".*")}$`).test(name);
}

export function newestFirst(a: Task, b: Task): number {
  return Number((b.meta?.createdVersion ?? 0n) - (a.meta?.createdVersion ?? 0n));
}

/** Returns the names of the services that currently mount a volume. */
export function volumeUsers({ users }: ClusterVolume): string[] {
  return [...new Set(users.filter(({ former }) => !former).map(({ service }) => service))];
}

/** Returns the name that selects a volume in backup calls. */
export function volumeReference({ name, nodeName, perNode }: ClusterVolume): string {
  return perNode || name.startsWith("/") ? `${name}@${nodeName}` : name;
}

export function isHostPath({ name }: ClusterVolume): boolean {
  return name.startsWith("/");
}

/**
 * Names the volumes that a service writes to without `x-shoal-replicas`. The choice in a scale
 * request applies only to the `undecided` volumes. All replicas use the `shared` volumes.
 */
export function replicaVolumes(service: Service, volumes: readonly ClusterVolume[]) {
  const mounts = service.spec?.task?.container?.mounts ?? [];
  const result = { undecided: [] as string[], shared: [] as string[] };
  for (const volume of volumes) {
    if (!volumeUsers(volume).includes(nameOf(service))) continue;
    const own = mounts.filter(({ source }) => source === volume.name || source === volume.source);
    const isSettled = own.every(
      ({ readOnly, replicas }) => readOnly || replicas !== VolumeReplicas.UNSPECIFIED,
    );
    if (own.length > 0 && isSettled) continue;
    if (isHostPath(volume) || volume.replicas === VolumeReplicas.SHARED)
      result.shared.push(volume.name);
    else if (volume.replicas === VolumeReplicas.UNSPECIFIED) result.undecided.push(volume.name);
  }
  return result;
}
