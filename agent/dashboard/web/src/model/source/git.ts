// Splits an edit of a Git stack into a patch and the values that the cluster stores.

import type { ComposeProject, GitSource } from "@/generated";
import { changedFiles, joinPath, readFile } from "./files";
import { formatPatch } from "./patch";
import { DOMAINS_FILE, GENERATED_FILES, OVERRIDE_FILE } from "./storedFiles";
import { asList, getIn, readYaml } from "./yamlValue";

/** Returns the path in the repository of a file in the project. */
function repositoryPath({ spec }: GitSource, path: string): string {
  // A file outside the project directory has an absolute path, whose first component is the checkout.
  if (path.startsWith("/")) return path.replace(/^\/[^/]*\//, "");
  const subdirectory = spec?.composeFiles[0]?.replace(/[^/]*$/, "") ?? "";
  return joinPath(joinPath(spec?.directory ?? "", subdirectory), path);
}

/** Returns the name of the secret file that supplies `path`, if the source stores one. */
export function secretFileName(git: GitSource, path: string): string | undefined {
  const directory = git.spec?.directory ?? "";
  return git.secretFiles.find((name) => joinPath(directory, name) === repositoryPath(git, path));
}

/** Returns the name under which to store `path`, if it is an env file that the repository lacks. */
function newEnvFileName(git: GitSource, from: ComposeProject, path: string): string | undefined {
  if (!path.endsWith(".env") || readFile(from, path)) return undefined;
  const directory = joinPath("", git.spec?.directory ?? "").match(/[^/]+/g) ?? [];
  const parts = repositoryPath(git, path).split("/");
  const firstDifferent = directory.findIndex((part, index) => part !== parts[index]);
  const shared = firstDifferent < 0 ? directory.length : firstDifferent;
  return "../".repeat(directory.length - shared) + parts.slice(shared).join("/");
}

/** Returns the container port of each host in the file that a sync generates for the domains. */
function domainPorts(project: ComposeProject): Map<string, number> {
  const services = getIn(readYaml(readFile(project, DOMAINS_FILE)), ["services"]);
  const routes = Object.values(services ?? {}).flatMap((service) =>
    asList(getIn(service, ["x-shoal-ingress"])).map((route) => String(route).split(":")),
  );
  return new Map(routes.map(([host = "", port]) => [host, Number(port)]));
}

/** Turns an edit of that file into changes of the stored domains. */
function domainChanges(git: GitSource, from: ComposeProject, to: ComposeProject) {
  const [before, after] = [domainPorts(from), domainPorts(to)];
  const changed = git.domains.filter(
    ({ host }) => before.has(host) && before.get(host) !== after.get(host),
  );
  return {
    removeDomains: changed.map(({ host }) => host).filter((host) => !after.has(host)),
    setDomains: changed.flatMap(({ host, service }) => {
      const port = after.get(host);
      return port ? [{ host, service, port }] : [];
    }),
  };
}

export function gitChange(git: GitSource, from: ComposeProject, to: ComposeProject) {
  const secretName = (path: string) => secretFileName(git, path) ?? newEnvFileName(git, from, path);
  const isCommitted = (path: string) =>
    path !== OVERRIDE_FILE && !GENERATED_FILES.includes(path) && !secretName(path);
  const committed = (project: ComposeProject) => ({
    ...project,
    files: project.files.filter(({ path }) => isCommitted(path)),
  });

  const changes = changedFiles(from, to);
  const files = changes.flatMap((change) => {
    const path = secretName(change.path);
    return path ? [{ ...change, path }] : [];
  });
  const variables = Object.entries(to.variables).filter(
    ([name, value]) => from.variables[name] !== value,
  );
  const removeVariables = git.variables.filter(
    (name) => name in from.variables && !(name in to.variables),
  );
  const { removeDomains, setDomains } = domainChanges(git, from, to);
  const domains = [...removeDomains, ...setDomains.map(({ host }) => host)];
  const changesOverride = readFile(from, OVERRIDE_FILE) !== readFile(to, OVERRIDE_FILE);
  const isLost = (path: string) =>
    GENERATED_FILES.includes(path) && (path !== DOMAINS_FILE || domains.length === 0);
  const onlyOverride = (project: ComposeProject) => ({
    ...project,
    files: project.files.filter(({ path }) => path === OVERRIDE_FILE),
  });

  return {
    patch: formatPatch(committed(from), committed(to), (path) => repositoryPath(git, path)),
    overridePatch: formatPatch(onlyOverride(from), onlyOverride(to)),
    /** The generated files whose changes can be neither committed nor stored. */
    lostFiles: changes.map(({ path }) => path).filter(isLost),
    storedNames: [
      ...variables.map(([name]) => name),
      ...removeVariables,
      ...files.map(({ path }) => path),
      ...domains,
      ...(changesOverride ? [OVERRIDE_FILE] : []),
    ],
    request: {
      stack: git.stack,
      setVariables: Object.fromEntries(variables),
      removeVariables,
      setSecretFiles: Object.fromEntries(
        files.flatMap(({ path, after }) => (after ? [[path, after.content]] : [])),
      ),
      removeSecretFiles: files
        .filter(({ path, after }) => !after && git.secretFiles.includes(path))
        .map(({ path }) => path),
      removeDomains,
      setDomains,
      overrideFile: changesOverride ? readFile(to, OVERRIDE_FILE) : undefined,
    },
  };
}
