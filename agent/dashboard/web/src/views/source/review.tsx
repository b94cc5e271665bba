// The last step of every form: the plan of the edited source, or the change to commit.

import { type ComposeProject, DiagnosticSeverity, type GitSource } from "@/generated";
import { formatPatch } from "@/model/source/patch";
import type { Alternative } from "@/model/source/service";
import { DeployDialog } from "@/views/deploy/DeployDialog";
import { activeGitSource, loadDraft } from "@/views/deploy/draft";
import { planDraft } from "@/views/deploy/plan";
import { AlternativeField } from "./AlternativeField";
import { CommitDialog } from "./CommitDialog";
import { Patch } from "./Patch";

/** Stands in for a Git source's variable whose value the API does not return. */
const UNKNOWN_VALUE = "\0";

export async function loadSource(stack: string) {
  const draft = await loadDraft(stack);
  if (draft.project.files.every(({ content }) => content.length === 0))
    throw new Error(`${stack} has no stored compose source. Upload its files in the editor.`);
  return draft;
}

interface ReviewOptions {
  onDeployed?: () => void;
  /** Returns the grants that a Git source lacks for the edit. */
  missingGrants?: (git: GitSource) => string[];
}

/** Applies `edit` to the stack's current source, and returns the dialog that reviews the result. */
export async function reviewEdit(
  stack: string,
  edit: (project: ComposeProject, git?: GitSource) => ComposeProject | Alternative[],
  { onDeployed, missingGrants }: ReviewOptions = {},
) {
  const draft = await loadSource(stack);
  const original = draft.project;
  const git = activeGitSource(stack);
  for (const name of git?.variables ?? []) original.variables[name] ??= UNKNOWN_VALUE;
  const edited = edit(original, git);
  const alternatives = Array.isArray(edited) ? edited : [{ label: "", project: edited }];
  const project = alternatives[0]?.project ?? original;
  if (git)
    return (
      <CommitDialog
        git={git}
        original={original}
        changed={project}
        alternatives={alternatives}
        grants={missingGrants?.(git)}
      />
    );

  const planned = await planDraft({ ...draft, project });
  const errors = planned.diagnostics.filter(
    ({ severity }) => severity === DiagnosticSeverity.ERROR,
  );
  if (!planned.plan) throw new Error(errors.map(({ message }) => message).join("; "));
  return (
    <DeployDialog planned={planned} onDeployed={onDeployed}>
      {(current, replan) => {
        const patch = formatPatch(original, current.project);
        return (
          <>
            <AlternativeField
              alternatives={alternatives}
              value={current.project}
              onChange={(project) => replan({ ...current, project })}
            />
            {patch && (
              <details>
                <summary>Show the change to the source</summary>
                <Patch text={patch} />
              </details>
            )}
          </>
        );
      }}
    </DeployDialog>
  );
}
