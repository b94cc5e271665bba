// The last step of every form: the plan of the edited source, or the change to commit.

import { useState } from "preact/hooks";
import { api } from "@/api/client";
import { type ComposeProject, DiagnosticSeverity, type GitSource } from "@/generated";
import { nameOf } from "@/model/objects";
import type { Propose } from "@/model/source/proposal";
import type { Alternative } from "@/model/source/service";
import { cluster, stackNameOf } from "@/state/cluster";
import { isStopped } from "@/state/status";
import { Notice } from "@/ui/states";
import { DeployDialog } from "@/views/deploy/DeployDialog";
import { activeGitSource, loadDraft } from "@/views/deploy/draft";
import { planDraft } from "@/views/deploy/plan";
import { AlternativeField } from "./AlternativeField";
import { differencesFrom, rolledBackSource, withManualScales } from "./base";
import { CommitDialog } from "./CommitDialog";

/** Stands in for a Git source's variable whose value the API does not return. */
const UNKNOWN_VALUE = "\0";

export const propose: Propose = (request) => api.projects.proposeEdit(request);

export async function loadSource(stack: string) {
  const draft = await loadDraft(stack);
  if (draft.project.files.every(({ content }) => content.length === 0))
    throw new Error(`${stack} has no stored compose source. Upload its files in the editor.`);
  return draft;
}

interface ReviewOptions {
  onDeployed?: () => void;
  /** The full names of the edited objects, if the edit changes a value that plans hide. */
  edits?: string[];
  /** Returns the grants that a Git source lacks for the edit. */
  missingGrants?: (git: GitSource) => string[];
}

type Edited = ComposeProject | Alternative[];
type Edit = (project: ComposeProject, git?: GitSource) => Edited | Promise<Edited>;

/**
 * Returns the function with which a form applies an edit to a stack's source. Its result is the dialog
 * that reviews the edit, and reports a stack that has changed since the form was opened.
 */
export function useReviewEdit() {
  const [opened] = useState(
    () => new Map(cluster.stacks.list.map((stack) => [nameOf(stack), stack.revision])),
  );
  return (stack: string, edit: Edit, options: ReviewOptions = {}) =>
    reviewEdit(stack, opened.get(stack), edit, options);
}

async function reviewEdit(
  stack: string,
  openedRevision: bigint | undefined,
  edit: Edit,
  { onDeployed, edits = [], missingGrants }: ReviewOptions,
) {
  const draft = await loadSource(stack);
  draft.options.keepStopped = cluster.services.list.some(
    (service) => stackNameOf(service) === stack && isStopped(service),
  );
  const git = activeGitSource(stack);
  const restored = git ? undefined : await rolledBackSource(draft);
  const original = restored?.project ?? draft.project;
  for (const name of git?.variables ?? []) original.variables[name] ??= UNKNOWN_VALUE;
  const scaled = git ? original : withManualScales(stack, original);
  const edited = await edit(scaled, git);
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

  const baseRevision = openedRevision ?? draft.baseRevision;
  const form = { differences: await differencesFrom({ ...draft, project: scaled }), edited: edits };
  const planned = await planDraft({ ...draft, baseRevision, baseProject: original, project, form });
  const errors = planned.diagnostics.filter(
    ({ severity }) => severity === DiagnosticSeverity.ERROR,
  );
  if (!planned.plan) throw new Error(errors.map(({ message }) => message).join("; "));
  return (
    <DeployDialog planned={planned} onDeployed={onDeployed}>
      {(current, replan) => (
        <>
          {restored && (
            <Notice tone="neutral">
              {`The stack runs revision ${restored.revision} again, so this change starts from its source, not from that of revision ${draft.baseRevision}.`}
            </Notice>
          )}
          {scaled !== original && (
            <Notice tone="neutral">
              The source also gets the number of replicas that was set by hand, so that it stays.
            </Notice>
          )}
          <AlternativeField
            alternatives={alternatives}
            value={current.project}
            onChange={(project) => replan({ ...current, project })}
          />
        </>
      )}
    </DeployDialog>
  );
}
