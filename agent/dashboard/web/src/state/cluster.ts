// The browser's copy of the cluster state. A component that reads it renders again when it changes.

import { create } from "@bufbuild/protobuf";
import { computed } from "@preact/signals";
import {
  type Alert,
  type ClusterVolume,
  type GitSource,
  type HealthVerdict,
  type Network,
  type Node,
  NodeAvailability,
  NodeState,
  type PayloadSummary,
  type Service,
  type ServiceCounts,
  ServiceCountsSchema,
  type Stack,
  type StackDrift,
  type Task,
  type WatchEvent,
  WatchKind,
} from "@/generated";
import { nameOf } from "@/model/objects";
import { Collection } from "./collection";

export type LiveService = Service & { counts: ServiceCounts; health?: HealthVerdict };
export type LiveStack = Stack & { drift: StackDrift[]; health?: HealthVerdict };

export const cluster = {
  alerts: new Collection<Alert>((alert) => alert.summary),
  configs: new Collection<PayloadSummary>(({ payload }) => nameOf(payload)),
  gitSources: new Collection<GitSource>((source) => source.stack),
  networks: new Collection<Network>(nameOf),
  nodes: new Collection<Node>(nameOf),
  secrets: new Collection<PayloadSummary>(({ payload }) => nameOf(payload)),
  services: new Collection<LiveService>(nameOf),
  stacks: new Collection<LiveStack>(nameOf),
  tasks: new Collection<Task>(),
  volumes: new Collection<ClusterVolume>((volume) => volume.name),
};

const collectionsByKind: Partial<Record<WatchKind, { remove(id: string): void }>> = {
  [WatchKind.ALERT]: cluster.alerts,
  [WatchKind.CONFIG]: cluster.configs,
  [WatchKind.GIT_SOURCE]: cluster.gitSources,
  [WatchKind.NETWORK]: cluster.networks,
  [WatchKind.NODE]: cluster.nodes,
  [WatchKind.SECRET]: cluster.secrets,
  [WatchKind.SERVICE]: cluster.services,
  [WatchKind.STACK]: cluster.stacks,
  [WatchKind.TASK]: cluster.tasks,
  [WatchKind.VOLUME]: cluster.volumes,
};

export function applyEvent({ kind, id, removed, object }: WatchEvent) {
  if (removed) return collectionsByKind[kind]?.remove(id);
  switch (object.case) {
    case "alert":
      return cluster.alerts.put(id, object.value);
    case "config":
      return cluster.configs.put(id, object.value);
    case "gitSource":
      return cluster.gitSources.put(id, object.value);
    case "network":
      return cluster.networks.put(id, object.value);
    case "node":
      return cluster.nodes.put(id, object.value);
    case "secret":
      return cluster.secrets.put(id, object.value);
    case "task":
      return cluster.tasks.put(id, object.value);
    case "volume":
      return cluster.volumes.put(id, object.value);
    case "stack": {
      const { stack, drift, health } = object.value;
      return stack && cluster.stacks.put(id, { ...stack, drift, health });
    }
    case "service": {
      const { service, counts = create(ServiceCountsSchema), health } = object.value;
      return service && cluster.services.put(id, { ...service, counts, health });
    }
  }
}

/** Returns a lookup function for the objects of `collection` that have a given key. */
function index<T>(collection: Collection<T>, key: (item: T) => string | undefined) {
  const groups = computed(() => Map.groupBy(collection.list, key));
  return (value: string): readonly T[] => groups.value.get(value) ?? [];
}

export const tasksOfService = index(cluster.tasks, (task) => task.serviceId);
export const tasksOfNode = index(cluster.tasks, (task) => task.nodeId);
export const servicesOfStack = index(cluster.services, (service) => service.stackId);
export const alertsAbout = index(cluster.alerts, (alert) => alert.subject?.id);

/** Returns the name of the stack that owns an object, or an empty string. */
export function stackNameOf(object?: { stackId: string }): string {
  return nameOf(object && cluster.stacks.get(object.stackId));
}

export function stackOfTask(task: Task): string {
  return stackNameOf(cluster.services.get(task.serviceId));
}

/** Returns whether a stack is the preview of a branch. Its stack or its source may not exist. */
export function isPreview(stack: string): boolean {
  const origin = cluster.stacks.named(stack)?.spec?.cloneOrigin;
  return Boolean(origin?.preview ?? cluster.gitSources.named(stack)?.preview);
}

export function servicesOnNetwork(id: string): LiveService[] {
  return cluster.services.list.filter(({ spec }) =>
    spec?.task?.networks.some(({ networkId }) => networkId === id),
  );
}

/** Returns the nodes that could take over the tasks of node `id`. */
export function otherActiveNodes(id: string): Node[] {
  return cluster.nodes.list.filter(
    (node) =>
      node.id !== id &&
      node.status?.state === NodeState.READY &&
      node.spec?.availability === NodeAvailability.ACTIVE,
  );
}
