// Splits an edit of a Git stack into a patch and the values that the cluster stores.

import type { ComposeProject, GitSource } from "@/generated";
import { changedFiles, joinPath } from "./files";
import { formatPatch } from "./patch";

export function gitChange(git: GitSource, from: ComposeProject, to: ComposeProject) {
  const isSecret = ({ path }: { path: string }) => git.secretFiles.includes(path);
  const committed = (project: ComposeProject) => ({
    ...project,
    files: project.files.filter((file) => !isSecret(file)),
  });
  // A file outside the project directory has an absolute path, whose first component is the checkout.
  const inRepository = (path: string) =>
    path.startsWith("/")
      ? path.replace(/^\/[^/]*\//, "")
      : joinPath(git.spec?.directory ?? "", path);

  const files = changedFiles(from, to).filter(isSecret);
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
