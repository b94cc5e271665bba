// The changes that forms make to a service in the compose source.

import type { ComposeProject } from "@/generated";
import { child, type Definition, definitionsOf, placeOf, write } from "./definitions";
import { changedFiles, readFile, storedPath, withFile } from "./files";
import { assigns, editEnvFile, escapeDollars, setVariable, solveTemplate } from "./variables";
import { asList, getIn, isMapping, isSame, type Mapping, setIn, type Value } from "./yamlValue";

const ROUTES = "x-shoal-ingress";
const ACCESS_RULES = ["allow", "basic_auth", "forward_auth", "rate_limit"];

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

function inVariables(project: ComposeProject, assignments: [string, string][]): Alternative[] {
  if (assignments.length === 0) return [];
  const names = assignments.map(([name]) => name).join(", ");
  const changed = assignments.reduce((result, entry) => setVariable(result, ...entry), project);
  return [{ label: `The variable ${names}, wherever it is used`, project: changed }];
}

function notFound(what: string): Error {
  return new Error(
    `The service's own definition does not name ${what}. It may come from extends, a variable or a change by hand. Use the editor.`,
  );
}

export function setImage(project: ComposeProject, service: string, current: string, image: string) {
  if (placeOf(project, ["services", service], "build").value)
    throw new Error("This service builds its image. Remove its build section in the editor first.");
  const place = placeOf(project, ["services", service], "image");
  return [
    ...inVariables(project, solveTemplate(String(place.value ?? ""), current, image)),
    ...inService(project, place, escapeDollars(image)),
  ];
}

const isItemOf = (name: string) => (item: Value) => String(item).split("=")[0] === name;

/** Returns the value of a variable in an `environment` list or mapping, before interpolation. */
function templateOf(environment: Value, name: string): string | undefined {
  const isList = Array.isArray(environment);
  const found = isList ? environment.findLast(isItemOf(name)) : getIn(environment, [name]);
  if (found === (isList ? name : null)) return `\${${name}}`;
  return found?.toString().slice(isList ? name.length + 1 : 0);
}

function definitionsOfVariable(project: ComposeProject, service: string, name: string) {
  const environments = definitionsOf(project, "services", service, "environment");
  const envFiles = definitionsOf(project, "services", service, "env_file").flatMap(
    ({ directory, value }) =>
      asList(value).map((entry) => ({
        path: storedPath(project, directory, String(getIn(entry, ["path"]) ?? entry)),
        raw: getIn(entry, ["format"]) === "raw",
      })),
  );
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
  const [old, literal] = [place.value, escapeDollars(value)];
  const index = asList(old).findLastIndex(isItemOf(name));
  const changed = Array.isArray(old)
    ? old.toSpliced(index < 0 ? old.length : index, 1, `${name}=${literal}`)
    : setIn(old, [name], literal);
  const direct = inService(project, place, changed);

  const [template, file] = [templateOf(old, name), envFiles.at(-1)];
  if (template !== undefined)
    return [...inVariables(project, solveTemplate(template, current, value)), ...direct];
  if (!file) return direct;
  const text = editEnvFile(readFile(project, file.path), name, value, file.raw);
  const label = `The file ${file.path}, for every service that reads it`;
  return [{ label, project: withFile(project, file.path, text) }, ...direct];
}

/** Writes a collection, or removes its key if it is empty. */
function writeRest(project: ComposeProject, place: Definition, rest: Value): ComposeProject {
  // An earlier file's entries would return if this removed an `!override`.
  const isOnlyDefinition = definitionsOf(project, ...place.path).length === 1;
  return write(project, place, isOnlyDefinition && isSame(rest, null) ? undefined : rest);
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
  // Other services may read an env file, so it changes only if it supplies the value.
  for (const { path, raw } of environments.length > 0 ? [] : envFiles)
    result = withFile(result, path, editEnvFile(readFile(result, path), name, undefined, raw));
  if (result === project) throw notFound(name);
  return result;
}

/** Returns the host and path that identify a route in either syntax. */
function routeKey(route: Value): string {
  const address = isMapping(route)
    ? `${route.host}${route.path ?? ""}`
    : String(route).replace(/:.*/, "");
  return address.replace(/^[^/]*/, (host) => host.toLowerCase()).replace(/\/+$/, "");
}

export type NewRoute = { host: string; path?: string; port: number; tls?: string };

/** Adds a route. If `restricted`, it gets the access rules of the first route that has any. */
export function addRoute(
  project: ComposeProject,
  service: string,
  route: NewRoute,
  restricted: boolean,
) {
  const routes = definitionsOf(project, "services", service, ROUTES).flatMap(({ value }) =>
    asList(value),
  );
  if (routes.some((other) => routeKey(other) === routeKey(route)))
    throw new Error(`The service already has a route for ${routeKey(route)}.`);
  const rulesOf = (other: Value): Mapping =>
    Object.fromEntries(ACCESS_RULES.map((key) => [key, getIn(other, [key])]));
  const rules = restricted
    ? routes.map(rulesOf).find((one) => one.allow || one.basic_auth || one.forward_auth)
    : {};
  if (!rules) throw notFound("the access rules");
  const added =
    restricted || route.tls ? { ...route, ...rules } : `${routeKey(route)}:${route.port}`;
  const place = placeOf(project, ["services", service], ROUTES);
  return write(project, place, [...asList(place.value), added]);
}

export function removeRoute(project: ComposeProject, service: string, host: string, path: string) {
  const key = routeKey({ host, path });
  let result = project;
  for (const place of definitionsOf(project, "services", service, ROUTES)) {
    const rest = asList(place.value).filter((route) => routeKey(route) !== key);
    if (rest.length < asList(place.value).length) result = writeRest(result, place, rest);
  }
  if (result === project) throw notFound(key);
  return result;
}

export function setSuspended(project: ComposeProject, service: string, suspended: boolean) {
  const place = placeOf(project, ["services", service], "x-shoal-schedule");
  return typeof place.value === "string"
    ? write(project, place, { cron: place.value, suspended })
    : write(project, child(place, "suspended"), suspended);
}
