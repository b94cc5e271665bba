// Reads and changes `x-shoal-backup` of a volume or bind mount in the compose source.

import type { ComposeProject } from "@/generated";
import { child, type Definition, definitionsOf, placeOf, write } from "./definitions";
import { asList, getIn, isMapping, type Mapping, type Value } from "./yamlValue";

const KEY = "x-shoal-backup";

/** How a stack refers to data: by a top-level volume key, or only by the mounts of its services. */
export interface DataReference {
  key?: string;
  mounts: { service: string; target: string }[];
}

/** Converts a bind mount to the long syntax, which alone can have extension keys. */
function longSyntax(mount: Value): Mapping | undefined {
  if (isMapping(mount)) return mount.type === "bind" ? mount : undefined;
  const [, source, target, mode] =
    String(mount).match(/^([.~/$].*):(\/[^:]*)(?::(ro|rw|z|Z))?$/) ?? [];
  const bind = { create_host_path: true, selinux: mode?.match(/z/i)?.[0] };
  return source
    ? { type: "bind", source, target, read_only: mode === "ro" || undefined, bind }
    : undefined;
}

function volumePlace(project: ComposeProject, { key = "" }: DataReference): Definition | undefined {
  return definitionsOf(project, "volumes", key).length > 0
    ? placeOf(project, ["volumes", key], KEY)
    : undefined;
}

/** Returns the mounts that have a policy, or else the mount to add one to. */
function mountPlaces(project: ComposeProject, { mounts }: DataReference): Definition[] {
  const trim = (path: Value) => String(path).replace(/\/+$/, "");
  const all = mounts.flatMap(({ service, target }) =>
    definitionsOf(project, "services", service, "volumes")
      .flatMap((list) => asList(list.value).map((_, index) => child(list, index)))
      .filter(({ value }) => trim(longSyntax(value)?.target) === trim(target))
      .slice(-1),
  );
  if (all.length === 0)
    throw new Error(
      `A form cannot edit this mount. Use the editor to set ${KEY} on a named volume or bind mount.`,
    );
  const withPolicy = all.filter((mount) => child(mount, KEY).value !== undefined);
  return withPolicy.length > 0 ? withPolicy : all.slice(0, 1);
}

export function readBackup(project: ComposeProject, data: DataReference): Value {
  const volume = volumePlace(project, data);
  return volume ? volume.value : getIn(mountPlaces(project, data)[0]?.value, [KEY]);
}

export function setBackup(project: ComposeProject, data: DataReference, policy: Value) {
  const volume = volumePlace(project, data);
  if (volume) {
    const places = policy === undefined ? definitionsOf(project, ...volume.path) : [volume];
    return places.reduce((result, place) => write(result, place, policy), project);
  }
  return mountPlaces(project, data).reduce(
    (result, mount) => write(result, mount, { ...longSyntax(mount.value), [KEY]: policy }),
    project,
  );
}
