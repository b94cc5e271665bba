// The server reads and edits env files and `${VARIABLE}` references. The browser parses neither.

import type { MessageInitShape } from "@bufbuild/protobuf";
import type { ComposeProject, ProposeEditRequestSchema, ProposeEditResponse } from "@/generated";
import { withFile } from "./files";

export type Proposal = ProposeEditResponse;

/** Calls `Projects.ProposeEdit`. */
export type Propose = (
  request: MessageInitShape<typeof ProposeEditRequestSchema>,
) => Promise<Proposal>;

/** Returns `project` with env files that a proposal has edited. */
export function withEnvFiles(project: ComposeProject, files: Proposal["envFiles"]) {
  return files.reduce((result, { path, content }) => withFile(result, path, content), project);
}
