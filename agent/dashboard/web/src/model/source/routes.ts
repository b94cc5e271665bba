// Changes `x-shoal-ingress` of a service in the compose source, and the ports that it replaces.

import type { ComposeProject } from "@/generated";
import { definitionsOf, notFound, overridePlace, placeOf, write, writeRest } from "./definitions";
import type { Propose } from "./proposal";
import { asList, isMapping, type Mapping, type Value } from "./yamlValue";

const KEY = "x-shoal-ingress";
const SHORT_SYNTAX = /^((?:\$\{[^}]*\}|[^/:])*)(\/[^:]*)?:(.*)$/;

function longSyntax(route: Value): Mapping {
  if (isMapping(route)) return route;
  const [, host, path, port] = String(route).match(SHORT_SYNTAX) ?? [];
  return { host, path, port };
}

const hostOf = ({ host }: Mapping) => String(host).toLowerCase();
const keyOf = (route: Mapping) => hostOf(route) + String(route.path ?? "").replace(/\/+$/, "");

/** Returns the service's routes. A later file replaces a route with the same host and path. */
function routesOf(project: ComposeProject, service: string): Mapping[] {
  const routes = definitionsOf(project, "services", service, KEY).flatMap(({ value }) =>
    asList(value).map(longSyntax),
  );
  return [...new Map(routes.map((route) => [keyOf(route), route])).values()];
}

/**
 * Returns how the source writes a deployed host, which may be with a variable. The other functions
 * take hosts in that form.
 */
export async function sourceHost(
  propose: Propose,
  project: ComposeProject,
  service: string,
  host: string,
): Promise<string> {
  const templates = new Set(routesOf(project, service).map(hostOf));
  if (templates.has(host)) return host;

  const matches: string[] = [];
  for (const template of templates) {
    if ((await propose({ template, current: host })).templateMatches) matches.push(template);
  }
  const [match, other] = matches;
  if (!match || other) throw notFound(host);
  return match;
}

/** Adds routes next to the service's others, or to a Git source's override file. */
export function addRoutes(
  project: ComposeProject,
  service: string,
  routes: Mapping[],
  inOverride = false,
) {
  const existing = routesOf(project, service).map(keyOf);
  const added = routes.map((route) => {
    if (existing.includes(keyOf(route)))
      throw new Error(
        `The service already has a route for ${keyOf(route)}. You can change its port on the service's Settings tab.`,
      );
    const { host, path, port, ...options } = route;
    return Object.values(options).every((value) => value === undefined)
      ? `${host}${path ?? ""}:${port}`
      : { ...route, port: Number(port) || port };
  });
  const target = inOverride
    ? overridePlace(project, service, KEY)
    : { project, place: placeOf(project, ["services", service], KEY) };
  return write(target.project, target.place, [...asList(target.place.value), ...added]);
}

/** Repeats all `count` routes of the host `from` with `changes`, so that each path keeps its rules. */
export function copyRoutes(
  project: ComposeProject,
  service: string,
  from: string,
  count: number,
  changes: Mapping,
  inOverride = false,
) {
  const copies = routesOf(project, service)
    .filter((route) => hostOf(route) === from)
    .map((route) => ({ ...route, ...changes }));
  if (copies.length !== count) throw notFound(`a route of ${from}`);
  return addRoutes(project, service, copies, inOverride);
}

/** Returns the container port of an entry of `ports`, or NaN unless it is a single TCP port. */
function tcpTarget(entry: Value): number {
  if (isMapping(entry)) return (entry.protocol ?? "tcp") === "tcp" ? Number(entry.target) : NaN;
  return Number(String(entry).match(/(?:^|:)(\d+)(?:\/tcp)?$/)?.[1]);
}

/** Removes the entries of `ports` that publish the container's TCP port `target`. */
export function unpublishPort(project: ComposeProject, service: string, target: number) {
  let result = project;
  for (const place of definitionsOf(project, "services", service, "ports")) {
    const rest = asList(place.value).filter((entry) => tcpTarget(entry) !== target);
    if (rest.length < asList(place.value).length) result = writeRest(result, place, rest);
  }
  if (result === project) throw notFound(`port ${target}`);
  return result;
}

/** Changes the container port of a route where it is defined last, and keeps its syntax. */
export function setRoutePort(
  project: ComposeProject,
  service: string,
  { host, path }: { host: string; path: string },
  port: number,
) {
  const key = keyOf({ host, path });
  const isRoute = (route: Value) => keyOf(longSyntax(route)) === key;
  const place = definitionsOf(project, "services", service, KEY).findLast(({ value }) =>
    asList(value).some(isRoute),
  );
  if (!place) throw notFound(host + path);

  const withPort = (route: Value): Value => {
    if (!isRoute(route)) return route;
    return isMapping(route)
      ? { ...route, port }
      : String(route).replace(SHORT_SYNTAX, `$1$2:${port}`);
  };
  const { value } = place;
  return write(project, place, Array.isArray(value) ? value.map(withPort) : withPort(value));
}

export function removeRoute(project: ComposeProject, service: string, host: string, path: string) {
  const key = keyOf({ host, path });
  let result = project;
  for (const place of definitionsOf(project, "services", service, KEY)) {
    const rest = asList(place.value).filter((route) => keyOf(longSyntax(route)) !== key);
    if (rest.length < asList(place.value).length) result = writeRest(result, place, rest);
  }
  if (result === project) throw notFound(host + path);
  return result;
}
