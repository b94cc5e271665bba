// The changes that forms make to a service in the compose source.

import type { ComposeProject } from "@/generated";
import {
  child,
  type Definition,
  definitionsOf,
  notFound,
  placeOf,
  write,
  writeRest,
} from "./definitions";
import { changedFiles, storedPath } from "./files";
import { type Proposal, type Propose, withEnvFiles } from "./proposal";
import { asList, getIn, setIn, type Value } from "./yamlValue";

/** One way to make a change. Functions return the default first. */
export interface Alternative {
  label: string;
  project: ComposeProject;
}

/** A new value for an environment variable of a service. */
export interface VariableChange {
  service: string;
  name: string;
  /** The deployed value. */
  current: string;
  value: string;
}

function inService(project: ComposeProject, place: Definition, value: Value): Alternative[] {
  const [own, shared] = [write(project, place, value), write(project, place, value, true)];
  const anchor = { label: "The YAML anchor, for every service that uses it", project: shared };
  return [
    { label: "Only this service", project: own },
    ...(changedFiles(own, shared).length > 0 ? [anchor] : []),
  ];
}

function inVariables({ assignments, assignedProject: project }: Proposal): Alternative[] {
  const names = Object.keys(assignments).join(", ");
  return project ? [{ label: `The variable ${names}, wherever it is used`, project }] : [];
}

export async function setImage(
  propose: Propose,
  project: ComposeProject,
  { service, current, value }: Omit<VariableChange, "name">,
) {
  if (placeOf(project, ["services", service], "build").value)
    throw new Error("This service builds its image. Remove its build section in the editor first.");
  const place = placeOf(project, ["services", service], "image");
  const proposal = await propose({ project, template: String(place.value ?? ""), current, value });
  return [...inVariables(proposal), ...inService(project, place, proposal.template)];
}

const isItemOf = (name: string) => (item: Value) => String(item).split("=")[0] === name;

/** Returns the value of a variable in an `environment` list or mapping, before interpolation. */
export function templateOf(environment: Value, name: string): string | undefined {
  const isList = Array.isArray(environment);
  const found = isList ? environment.findLast(isItemOf(name)) : getIn(environment, [name]);
  if (found === (isList ? name : null)) return `\${${name}}`;
  return found?.toString().slice(isList ? name.length + 1 : 0);
}

/** Returns an `environment` list or mapping in which the variable `name` has `template`. */
export function withEntry(environment: Value, name: string, template: string): Value {
  if (!Array.isArray(environment)) return setIn(environment, [name], template);
  const index = environment.findLastIndex(isItemOf(name));
  return environment.toSpliced(index < 0 ? environment.length : index, 1, `${name}=${template}`);
}

/** Returns the env files of a service in the order in which they are read. */
export function envFilesOf(project: ComposeProject, service: string) {
  return definitionsOf(project, "services", service, "env_file").flatMap(({ directory, value }) =>
    asList(value).map((entry) => ({
      path: storedPath(project, directory, String(getIn(entry, ["path"]) ?? entry)),
      raw: getIn(entry, ["format"]) === "raw",
    })),
  );
}

/** Returns the service's `environment` sections that have the variable `name`, in merge order. */
export function environmentsWith(project: ComposeProject, service: string, name: string) {
  return definitionsOf(project, "services", service, "environment").filter(
    ({ value }) => templateOf(value, name) !== undefined,
  );
}

export async function setEnvironment(
  propose: Propose,
  project: ComposeProject,
  { service, name, current, value }: VariableChange,
): Promise<Alternative[]> {
  const place =
    environmentsWith(project, service, name).at(-1) ??
    placeOf(project, ["services", service], "environment");
  const template = templateOf(place.value, name);
  const envFiles = template === undefined ? envFilesOf(project, service) : [];
  const proposal = await propose({ project, template, current, value, name, envFiles });

  const direct = inService(project, place, withEntry(place.value, name, proposal.template));
  const file = envFiles
    .flatMap(({ path }) => proposal.envFiles.filter((edited) => edited.path === path))
    .at(-1);
  if (!file) return [...inVariables(proposal), ...direct];
  const label = `The file ${file.path}, for every service that reads it`;
  return [{ label, project: withEnvFiles(project, [file]) }, ...direct];
}

/** The removal of an environment variable from a service. */
export interface VariableRemoval {
  service: string;
  name: string;
  /** Whether other services that read the same env file may lose it too. */
  fromAll?: boolean;
}

/** A removal would also take the variable from `others`. */
export class SharedVariableError extends Error {
  readonly others: string[];

  constructor(name: string, others: string[]) {
    super(`${name} comes from an env file that other services read too: ${others.join(", ")}.`);
    this.others = others;
  }
}

/** Fails if other services get the variable only from the env files that `isEdited` accepts. */
export function checkNotShared(
  project: ComposeProject,
  { service, name, fromAll }: VariableRemoval,
  isEdited: (path: string) => boolean,
) {
  const all = definitionsOf(project, "services").flatMap(({ value }) => Object.keys(value ?? {}));
  const others = [...new Set(all)].filter(
    (other) =>
      other !== service &&
      environmentsWith(project, other, name).length === 0 &&
      envFilesOf(project, other).some(({ path }) => isEdited(path)),
  );
  if (others.length > 0 && !fromAll) throw new SharedVariableError(name, others);
}

/** Removes a variable from a service's `environment` and its env files, if they have it. */
export async function withoutVariable(
  propose: Propose,
  original: ComposeProject,
  removal: VariableRemoval,
) {
  const { service, name } = removal;
  let project = original;
  for (const place of environmentsWith(original, service, name)) {
    const rest = Array.isArray(place.value)
      ? place.value.filter((item) => !isItemOf(name)(item))
      : setIn(place.value, [name], undefined);
    project = writeRest(project, place, rest);
  }

  // An env file's value would take the place of the one in `environment`.
  const proposal = await propose({ project, name, envFiles: envFilesOf(project, service) });
  const isReferenced = proposal.referencedVariables.includes(name);
  if (isReferenced && proposal.envFiles.length > 0)
    throw new Error(
      `${name} is in an env file, and other settings refer to it. Remove those references in the editor first.`,
    );
  checkNotShared(original, removal, (path) => proposal.envFiles.some((file) => file.path === path));
  return { project: withEnvFiles(project, proposal.envFiles), isReferenced };
}

export async function removeEnvironment(
  propose: Propose,
  original: ComposeProject,
  removal: VariableRemoval,
) {
  const { project } = await withoutVariable(propose, original, removal);
  if (project === original) throw notFound(removal.name);
  return project;
}

/** Returns `project` with the numbers of `replicas` by service, where a file has a plain number. */
export function withReplicas(
  original: ComposeProject,
  replicas: [service: string, count: number][],
) {
  let project = original;
  for (const [service, count] of replicas) {
    const place = definitionsOf(project, "services", service, "deploy", "replicas").at(-1);
    const isPlain = /^\d+$/.test(String(place?.value));
    if (place && isPlain && Number(place.value) !== count) project = write(project, place, count);
  }
  return project;
}

export function setSuspended(project: ComposeProject, service: string, suspended: boolean) {
  const place = placeOf(project, ["services", service], "x-shoal-schedule");
  return typeof place.value === "string"
    ? write(project, place, { cron: place.value, suspended })
    : write(project, child(place, "suspended"), suspended);
}
