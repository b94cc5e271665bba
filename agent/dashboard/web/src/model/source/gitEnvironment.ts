// Changes a variable of a service in a Git stack. Any value may be a secret, so none gets into a file
// of the repository.

import type { ComposeProject, GitSource } from "@/generated";
import { child, definitionsOf, overridePlace, write } from "./definitions";
import { secretFileName } from "./git";
import { type Proposal, type Propose, withEnvFiles } from "./proposal";
import {
  type Alternative,
  checkNotShared,
  envFilesOf,
  environmentsWith,
  removeEnvironment,
  templateOf,
  type VariableChange,
  type VariableRemoval,
  withEntry,
  withoutVariable,
} from "./service";
import { GENERATED_FILES, isProjectEnvFile, OVERRIDE_FILE } from "./storedFiles";
import { getIn } from "./yamlValue";

/** The names that a compose file can interpolate. */
const VARIABLE_NAME = /^[A-Za-z_]\w*$/;

function withVariables(project: ComposeProject, assignments: [string, string][]): ComposeProject {
  return { ...project, variables: { ...project.variables, ...Object.fromEntries(assignments) } };
}

/** Returns the ways to set a variable, with the default first. */
export async function setGitEnvironment(
  propose: Propose,
  git: GitSource,
  project: ComposeProject,
  change: VariableChange,
) {
  const { service, name, current, value } = change;
  const template = templateOf(environmentsWith(project, service, name).at(-1)?.value, name);
  const envFiles = template === undefined ? envFilesOf(project, service) : [];
  const proposal = await propose({ project, template, current, value, name, envFiles });
  const shared =
    template === undefined
      ? inEnvFile(git, project, change, proposal)
      : inReferences(project, proposal);
  return [...shared, ...inService(project, change, proposal)];
}

function inReferences(project: ComposeProject, proposal: Proposal): Alternative[] {
  const assignments = Object.entries(proposal.assignments);
  if (assignments.length === 0) return [];
  const names = assignments.map(([name]) => name).join(", ");
  const label = `The stored variable ${names}, wherever it is used`;
  return [{ label, project: withVariables(project, assignments) }];
}

/** Changes the env file that decides the value, unless that takes a commit. */
function inEnvFile(
  git: GitSource,
  project: ComposeProject,
  { service, name, value }: VariableChange,
  proposal: Proposal,
): Alternative[] {
  const editedFile = (path: string) => proposal.envFiles.find((file) => file.path === path);
  const path = envFilesOf(project, service)
    .map((file) => file.path)
    .findLast((path) => isProjectEnvFile(project, path) || editedFile(path));
  if (!path) return [];

  const edited = editedFile(path);
  const takesVariables = isProjectEnvFile(project, path);
  const isOverridden = takesVariables && git.variables.includes(name);
  if (secretFileName(git, path) && edited && !isOverridden) {
    const label = `The stored file ${path}, for every service that reads it`;
    return [{ label, project: withEnvFiles(project, [edited]) }];
  }

  if (!takesVariables || !VARIABLE_NAME.test(name)) return [];
  const label = `The stored variable ${name}, for every service that reads ${path}`;
  return [{ label, project: withVariables(project, [[name, value]]) }];
}

/** Gives the service its own entry, which refers to a new stored variable. */
function inService(
  project: ComposeProject,
  { service, name, value }: VariableChange,
  proposal: Proposal,
): Alternative[] {
  const override = overridePlace(project, service, "environment");
  const label = "Only this service";

  // The override file is not committed, so it can have the text around references that stay.
  if (proposal.keepsReferences) {
    const entries = withEntry(override.place.value, name, proposal.template);
    return [{ label, project: write(override.project, override.place, entries) }];
  }

  const variable = unusedName(project, service, name, proposal);
  const reference = value ? `\${${variable}:?}` : `\${${variable}?}`;
  const stored = withVariables(project, [[variable, value]]);
  const own = overridePlace(stored, service, "environment");
  const entries = withEntry(own.place.value, name, reference);
  const alternatives = [{ label, project: write(own.project, own.place, entries) }];

  const place = committedEnvironment(project, service);
  if (place && templateOf(own.place.value, name) === undefined) {
    alternatives.push({
      label: "Only this service, with a reference to commit",
      project: write(stored, place, withEntry(place.value, name, reference)),
    });
  }
  return alternatives;
}

/** Returns the last `environment` of the service in the repository, or the place to add it. */
function committedEnvironment(project: ComposeProject, service: string) {
  const services = definitionsOf(project, "services", service).filter(
    ({ file }) => file !== OVERRIDE_FILE && !GENERATED_FILES.includes(file),
  );
  const places = services.map((definition) => child(definition, "environment"));
  return places.findLast(({ value }) => value !== undefined) ?? places.at(-1);
}

/** Returns a name for a stored variable that replaces no other value: `name` itself, if possible. */
function unusedName(project: ComposeProject, service: string, name: string, proposal: Proposal) {
  const isPassedOn = (candidate: string) =>
    definitionsOf(project, "services").some(({ value }) =>
      Object.values(value ?? {}).some(
        (other) => templateOf(getIn(other, ["environment"]), candidate) !== undefined,
      ),
    );
  const isFree = (candidate: string) =>
    VARIABLE_NAME.test(candidate) &&
    !/^(COMPOSE_|SHOAL_GIT_|HOME$|PWD$)/.test(candidate) &&
    !Object.hasOwn(project.variables, candidate) &&
    !proposal.referencedVariables.includes(candidate) &&
    !proposal.assignedVariables.includes(candidate) &&
    !isPassedOn(candidate);
  if (isFree(name)) return name;

  const prefixed = `${service}_${name}`.toUpperCase().replace(/\W/g, "_");
  const base = prefixed.replace(/^(?=\d|COMPOSE_|SHOAL_)/, "_");
  let candidate = base;
  for (let number = 2; !isFree(candidate); number++) candidate = `${base}_${number}`;
  return candidate;
}

/** Removes a variable from a service, and from the source if the service gets it through `.env`. */
export async function removeGitEnvironment(
  propose: Propose,
  git: GitSource,
  project: ComposeProject,
  removal: VariableRemoval,
): Promise<ComposeProject> {
  const { service, name } = removal;
  const readsStored = envFilesOf(project, service).some(({ path }) =>
    isProjectEnvFile(project, path),
  );
  if (!readsStored || !git.variables.includes(name))
    return removeEnvironment(propose, project, removal);

  checkNotShared(project, removal, (path) => isProjectEnvFile(project, path));
  const { project: result, isReferenced } = await withoutVariable(propose, project, removal);
  if (isReferenced)
    throw new Error(
      `${name} is a stored variable, and other settings refer to it. Remove those references in the editor first.`,
    );
  const { [name]: _removed, ...variables } = result.variables;
  return { ...result, variables };
}
