// Splits an edit of a Git stack into a patch and the values that the cluster stores.

import type { ComposeProject, GitSource } from "@/generated";
import { changedFiles, joinPath } from "./files";
import { formatPatch } from "./patch";

export function gitChange(git: GitSource, from: ComposeProject, to: ComposeProject) {
  const { directory = "", composeFiles = [] } = git.spec ?? {};
  const projectDirectory = joinPath(directory, composeFiles[0]?.replace(/[^/]*$/, "") ?? "");
  // A file outside the project directory has an absolute path, whose first component is the checkout.
  const inRepository = (path: string) =>
    path.startsWith("/") ? path.replace(/^\/[^/]*\//, "") : joinPath(projectDirectory, path);
  const secretName = (path: string) =>
    git.secretFiles.find((name) => joinPath(directory, name) === inRepository(path));
  const committed = (project: ComposeProject) => ({
    ...project,
    files: project.files.filter((file) => !secretName(file.path)),
  });

  const files = changedFiles(from, to).flatMap((change) => {
    const path = secretName(change.path);
    return path ? [{ ...change, path }] : [];
  });
  const variables = Object.entries(to.variables).filter(
    ([name, value]) => from.variables[name] !== value,
  );
  const removeVariables = git.variables.filter(
    (name) => name in from.variables && !(name in to.variables),
  );
  return {
    patch: formatPatch(committed(from), committed(to), inRepository),
    storedNames: [
      ...variables.map(([name]) => name),
      ...removeVariables,
      ...files.map(({ path }) => path),
    ],
    request: {
      stack: git.stack,
      setVariables: Object.fromEntries(variables),
      removeVariables,
      setSecretFiles: Object.fromEntries(
        files.flatMap(({ path, after }) => (after ? [[path, after.content]] : [])),
      ),
      removeSecretFiles: files.filter(({ after }) => !after).map(({ path }) => path),
    },
  };
}
