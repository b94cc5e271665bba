import type { SetGitSourceResponse } from "@/generated";
import { capitalize } from "@/model/format";
import { ResultDialog } from "@/ui/ResultDialog";
import { Notices } from "@/ui/states";

/** Returns the `confirmation` of a change to a source, as a dialog if the change has warnings. */
export function withWarnings(confirmation: string, { warnings }: SetGitSourceResponse) {
  if (warnings.length === 0) return confirmation;
  return (
    <ResultDialog title={confirmation}>
      <Notices tone="warning" messages={warnings.map(capitalize)} />
    </ResultDialog>
  );
}

/** Like `withWarnings`, for a change that leads to another page, which would close a dialog. */
export function withInlineWarnings(confirmation: string, { warnings }: SetGitSourceResponse) {
  return [confirmation, ...warnings.map(capitalize)].join("\n");
}
