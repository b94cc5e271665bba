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
import { changedFiles, readFile, storedPath, withFile } from "./files";
import { matchTemplate, rewriteTemplate, solveTemplate } from "./template";
import { assigns, editEnvFile, isInterpolated, setVariable } from "./variables";
import { asList, getIn, setIn, type Value } from "./yamlValue";

/** One way to make a change. Functions return the default first. */
export interface Alternative {
  label: string;
  project: ComposeProject;
}

function inService(project: ComposeProject, place: Definition, value: Value): Alternative[] {
  const [own, shared] = [write(project, place, value), write(project, place, value, true)];
  const anchor = { label: "The YAML anchor, for every service that uses it", project: shared };
  return [
    { label: "Only this service", project: own },
    ...(changedFiles(own, shared).length > 0 ? [anchor] : []),
  ];
}

function inVariables(
  project: ComposeProject,
  template: string,
  current: string,
  wanted: string,
): Alternative[] {
  const assignments = solveTemplate(template, current, wanted);
  const references = matchTemplate(template, current);
  if (assignments.length === 0) return [];
  const names = assignments.map(([name]) => name).join(", ");
  const changed = assignments.reduce(
    (result, [name, value]) =>
      setVariable(
        result,
        name,
        value,
        references?.find((reference) => reference.name === name)?.expansion,
      ),
    project,
  );
  return [{ label: `The variable ${names}, wherever it is used`, project: changed }];
}

export function setImage(project: ComposeProject, service: string, current: string, image: string) {
  if (placeOf(project, ["services", service], "build").value)
    throw new Error("This service builds its image. Remove its build section in the editor first.");
  const place = placeOf(project, ["services", service], "image");
  const template = String(place.value ?? "");
  return [
    ...inVariables(project, template, current, image),
    ...inService(project, place, rewriteTemplate(template, current, image)),
  ];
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

export function definitionsOfVariable(project: ComposeProject, service: string, name: string) {
  const environments = definitionsOf(project, "services", service, "environment");
  const envFiles = envFilesOf(project, service);
  return {
    environments: environments.filter(({ value }) => templateOf(value, name) !== undefined),
    envFiles: envFiles.filter(({ path, raw }) => assigns(readFile(project, path), name, raw)),
  };
}

/** Sets an environment variable whose deployed value is `current`. */
export function setEnvironment(
  project: ComposeProject,
  service: string,
  name: string,
  current: string,
  value: string,
): Alternative[] {
  const { environments, envFiles } = definitionsOfVariable(project, service, name);
  const place = environments.at(-1) ?? placeOf(project, ["services", service], "environment");
  const template = templateOf(place.value, name);
  const rewritten = rewriteTemplate(template ?? "", current, value);
  const direct = inService(project, place, withEntry(place.value, name, rewritten));

  const file = envFiles.at(-1);
  if (template !== undefined) return [...inVariables(project, template, current, value), ...direct];
  if (!file) return direct;
  const text = editEnvFile(readFile(project, file.path), name, value, { raw: file.raw, current });
  const label = `The file ${file.path}, for every service that reads it`;
  return [{ label, project: withFile(project, file.path, text) }, ...direct];
}

export function removeEnvironment(project: ComposeProject, service: string, name: string) {
  const { environments, envFiles } = definitionsOfVariable(project, service, name);
  let result = project;
  for (const place of environments) {
    const rest = Array.isArray(place.value)
      ? place.value.filter((item) => !isItemOf(name)(item))
      : setIn(place.value, [name], undefined);
    result = writeRest(result, place, rest);
  }
  if (environments.length === 0 && envFiles.length > 0 && isInterpolated(project, name))
    throw new Error(
      `${name} comes from an env file, and other settings refer to it. Remove those references in the editor first.`,
    );
  // Other services may read an env file, so it changes only if it supplies the value.
  for (const { path, raw } of environments.length > 0 ? [] : envFiles)
    result = withFile(result, path, editEnvFile(readFile(result, path), name, undefined, { raw }));
  if (result === project) throw notFound(name);
  return result;
}

export function setSuspended(project: ComposeProject, service: string, suspended: boolean) {
  const place = placeOf(project, ["services", service], "x-shoal-schedule");
  return typeof place.value === "string"
    ? write(project, place, { cron: place.value, suspended })
    : write(project, child(place, "suspended"), suspended);
}
