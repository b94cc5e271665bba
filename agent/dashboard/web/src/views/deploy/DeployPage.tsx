import { ListChecksIcon } from "lucide-preact";
import { useState } from "preact/hooks";
import { api } from "@/api/client";
import { useAction, useDebounced, useQuery } from "@/api/hooks";
import type { ProjectDiagnostic } from "@/generated";
import { paths } from "@/model/paths";
import { GENERATED_FILES, OVERRIDE_FILE } from "@/model/source/storedFiles";
import { cluster } from "@/state/cluster";
import { canDeploy, canEdit } from "@/state/user";
import { Button } from "@/ui/Button";
import { openDialog } from "@/ui/Dialog";
import { lazyDialog } from "@/ui/lazyDialog";
import { NotFound, Page } from "@/ui/Page";
import { Loaded, Notice } from "@/ui/states";
import { showToast } from "@/ui/Toasts";
import { Drift } from "@/views/stacks/Drift";
import { DeployDialog } from "./DeployDialog";
import { DraftConflict } from "./DraftConflict";
import { activeGitSource, type Draft, loadDraft, useDraft } from "./draft";
import { FileConflicts } from "./FileConflicts";
import { ProjectEditor } from "./ProjectEditor";
import { DeploySettings, Problems, TemplateNotes } from "./panels";
import { planDraft } from "./plan";
import { Variables } from "./Variables";

const CommitDialog = lazyDialog(
  async () => (await import("@/views/source/CommitDialog")).CommitDialog,
);

const VALIDATION_DELAY_MS = 400;

export function DeployPage({ stack = "" }: { stack?: string }) {
  return (stack ? canEdit(stack) : canDeploy()) ? (
    <DraftLoader stack={stack} />
  ) : (
    <NotFound what="This page" />
  );
}

function DraftLoader({ stack }: { stack: string }) {
  const { id, revision } = cluster.stacks.named(stack) ?? {};
  const original = useQuery((options) => loadDraft(stack, options), [stack, id], {
    version: `${revision}/${cluster.gitSources.named(stack)?.generation}`,
  });
  return <Loaded query={original}>{(draft) => <DeployForm original={draft} />}</Loaded>;
}

function DeployForm({ original }: { original: Draft }) {
  const { draft, isEdited, conflict, update, discard } = useDraft(original);
  const { stack, project, options } = draft;
  const isBlank = project.files.every(({ content }) => content.length === 0);
  const settled = useDebounced(draft, VALIDATION_DELAY_MS);
  const validation = useQuery(
    async (call) => ({
      draft,
      result: isBlank ? undefined : await api.projects.validateProject({ stack, project }, call),
    }),
    [],
    { version: settled },
  );
  // A plan also finds problems that depend on the cluster, such as a port that is in use. They and the
  // error of a plan are shown only until the next edit, which may fix them.
  const [reviewed, setReviewed] = useState<Draft>();
  const [planned, setPlanned] = useState<{
    draft: Draft;
    diagnostics: ProjectDiagnostic[];
    refused: boolean;
  }>();
  const diagnostics =
    (planned?.draft === draft ? planned.diagnostics : validation.data?.result?.diagnostics) ?? [];
  const isRefused = planned?.refused && validation.data?.result?.valid;
  const planning = useAction();

  const git = activeGitSource(original.stack);
  const review = async () => {
    if (git)
      return openDialog(
        <CommitDialog git={git} original={draft.baseProject} changed={project} onSaved={discard} />,
      );
    setReviewed(draft);
    const response = await planDraft(draft);
    setPlanned({ draft, diagnostics: response.diagnostics, refused: !response.plan });
    if (response.plan) openDialog(<DeployDialog planned={response} onDeployed={discard} />);
    else showToast("Fix the errors in the compose file first");
  };

  const actions = (
    <>
      {isEdited && <Button onClick={discard}>Discard changes</Button>}
      <Button
        variant="primary"
        icon={ListChecksIcon}
        busy={planning.busy}
        disabled={isBlank || Boolean(conflict)}
        onClick={() => planning.run(review)}
      >
        {git ? "Review change" : "Review plan"}
      </Button>
    </>
  );
  const heading = original.stack
    ? { title: "Edit", parent: { label: stack, href: paths.stack(stack) } }
    : { title: "Deploy a stack", parent: { label: "Stacks", href: "/stacks" } };
  return (
    <Page {...heading} actions={actions}>
      {conflict && <DraftConflict conflict={conflict} />}
      {planning.error && reviewed === draft && (
        <Notice tone="bad" title="Cannot plan the deploy" remedies={planning.remedies}>
          {planning.error}
        </Notice>
      )}
      <Drift stack={original.stack} inEditor />
      <div class="split">
        <ProjectEditor
          project={project}
          diagnostics={diagnostics}
          readOnlyFiles={git ? GENERATED_FILES : []}
          onChange={(changed) => update({ project: changed })}
        />
        <div class="column">
          {git ? (
            <Notice tone="neutral">
              This stack is deployed from Git. Edits here become a patch to commit. Variables,
              secret files, new env files and {OVERRIDE_FILE} are stored in the cluster instead.
            </Notice>
          ) : (
            <DeploySettings draft={draft} isNew={!original.stack} onChange={update} />
          )}
          {draft.template && <TemplateNotes {...draft.template} />}
          {!isBlank && (
            <Problems
              diagnostics={diagnostics}
              error={validation.error}
              pending={validation.data?.draft !== draft}
            />
          )}
          {(isRefused || options.files) && (
            <FileConflicts
              choices={options.files}
              onChange={(files) => update({ options: { ...options, files } })}
            />
          )}
          <Variables project={project} onChange={(changed) => update({ project: changed })} />
        </div>
      </div>
    </Page>
  );
}
