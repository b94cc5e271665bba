import { DownloadIcon } from "lucide-preact";
import { useState } from "preact/hooks";
import { api } from "@/api/client";
import { useAction } from "@/api/hooks";
import type { ComposeProject, GitSource } from "@/generated";
import { readFile } from "@/model/source/files";
import { gitChange } from "@/model/source/git";
import type { Alternative } from "@/model/source/service";
import { OVERRIDE_FILE } from "@/model/source/storedFiles";
import { canGrant } from "@/state/user";
import { Button, CopyButton } from "@/ui/Button";
import { closeDialog } from "@/ui/Dialog";
import { saveText } from "@/ui/download";
import { ResultDialog } from "@/ui/ResultDialog";
import { Notice, Notices } from "@/ui/states";
import { showToast } from "@/ui/Toasts";
import { generationWith } from "@/views/git/OverrideFile";
import { useTrust } from "@/views/git/trust";
import { AlternativeField } from "./AlternativeField";
import { Patch } from "./Patch";

interface Props {
  git: GitSource;
  original: ComposeProject;
  changed: ComposeProject;
  alternatives?: Alternative[];
  /** The grants that the change needs and the source lacks. */
  grants?: string[];
  /** Called once the source has the whole change. */
  onSaved?: () => void;
}

/** Shows the change to store or to commit for a stack that is deployed from Git. */
export function CommitDialog(props: Props) {
  const { git, original, changed, alternatives = [], grants = [], onSaved } = props;
  const [project, setProject] = useState(changed);
  const [isSaved, setSaved] = useState(false);
  const saving = useAction();
  const { trustEdits, onError, question } = useTrust(git.stack);
  const change = gitChange(git, original, project);
  const { patch, overridePatch, lostFiles, request, storedNames } = change;
  const hasStoredPart = storedNames.length > 0;

  const save = async () => {
    const expectedGeneration =
      request.overrideFile === undefined
        ? undefined
        : await generationWith(git.stack, readFile(original, OVERRIDE_FILE));
    const addGrants = grants.filter(canGrant);
    await api.gitSources
      .setGitSource({ ...request, expectedGeneration, addGrants, trustEdits })
      .catch(onError);

    showToast(`Updated the Git source of ${git.stack}`);
    setSaved(true);
    if (patch) return;
    closeDialog();
    onSaved?.();
  };
  const saveButton = hasStoredPart && !isSaved && (
    <Button variant="primary" busy={saving.busy} onClick={() => saving.run(save)}>
      Save and sync
    </Button>
  );

  return (
    <ResultDialog
      title={patch ? "Change to commit" : `Change the Git source of ${git.stack}`}
      actions={saveButton}
    >
      {!isSaved && (
        <AlternativeField alternatives={alternatives} value={project} onChange={setProject} />
      )}
      {lostFiles.length > 0 && (
        <Notice tone="bad">
          {`Each sync generates ${lostFiles.join(" and ")}, so that change cannot be saved. Make it in the override file on the Git tab.`}
        </Notice>
      )}
      {hasStoredPart && (
        <p>
          The cluster stores {storedNames.join(", ")} outside the repository. Saving deploys the
          latest commit again, and restarts the services that change.
        </p>
      )}
      {overridePatch && <Patch text={overridePatch} />}
      {grants.length > 0 && (
        <Notice tone="neutral">
          {grants.every(canGrant)
            ? `Saving also gives the source the grant ${grants.join(", ")}.`
            : `Syncs then wait until an admin accepts the grant ${grants.join(", ")}.`}
        </Notice>
      )}
      {patch && <PatchToCommit git={git} patch={patch} />}
      {!patch && !hasStoredPart && lostFiles.length === 0 && <p>Nothing has changed.</p>}
      {question}
      <Notices tone="bad" messages={[saving.error]} />
    </ResultDialog>
  );
}

function PatchToCommit({ git: { stack, spec }, patch }: { git: GitSource; patch: string }) {
  const fileName = `${stack}.patch`;
  return (
    <>
      <p>
        {stack} is deployed from Git. Make this change in <code>{spec?.url}</code> on{" "}
        {spec?.reference || "the default branch"} and push it. You can apply the download with{" "}
        <code>git apply {fileName}</code>. Secrets belong in the stored variables instead.
      </p>
      <Patch text={patch} />
      <div class="row">
        <CopyButton text={patch} />
        <Button icon={DownloadIcon} onClick={() => saveText(fileName, patch)}>
          Download patch
        </Button>
      </div>
    </>
  );
}
