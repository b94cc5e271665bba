import { DownloadIcon } from "lucide-preact";
import { useState } from "preact/hooks";
import { api } from "@/api/client";
import { useAction } from "@/api/hooks";
import type { ComposeProject, GitSource } from "@/generated";
import { gitChange } from "@/model/source/git";
import type { Alternative } from "@/model/source/service";
import { Button, CopyButton } from "@/ui/Button";
import { closeDialog } from "@/ui/Dialog";
import { saveText } from "@/ui/download";
import { ResultDialog } from "@/ui/ResultDialog";
import { Notices } from "@/ui/states";
import { showToast } from "@/ui/Toasts";
import { AlternativeField } from "./AlternativeField";
import { Patch } from "./Patch";

interface Props {
  git: GitSource;
  original: ComposeProject;
  changed: ComposeProject;
  alternatives?: Alternative[];
}

/** Shows the change to commit for a stack that is deployed from Git. */
export function CommitDialog({ git, original, changed, alternatives = [] }: Props) {
  const [project, setProject] = useState(changed);
  const saving = useAction();
  const { patch, request, storedNames } = gitChange(git, original, project);
  const fileName = `${git.stack}.patch`;
  const save = async () => {
    await api.gitSources.setGitSource(request);
    showToast(`Updated the Git source of ${git.stack}`);
    if (!patch) closeDialog();
  };
  const saveButton = storedNames.length > 0 && (
    <Button variant="primary" busy={saving.busy} onClick={() => saving.run(save)}>
      Save and sync
    </Button>
  );
  return (
    <ResultDialog
      title={patch ? "Change to commit" : `Change the Git source of ${git.stack}`}
      actions={saveButton}
    >
      <AlternativeField alternatives={alternatives} value={project} onChange={setProject} />
      {patch && (
        <>
          <p>
            {git.stack} is deployed from Git. Make this change in <code>{git.spec?.url}</code> on{" "}
            {git.spec?.reference || "the default branch"} and push it. You can apply the download
            with <code>git apply {fileName}</code>.
          </p>
          <Patch text={patch} />
          <div class="row">
            <CopyButton text={patch} />
            <Button icon={DownloadIcon} onClick={() => saveText(fileName, patch)}>
              Download patch
            </Button>
          </div>
        </>
      )}
      {saveButton && (
        <p>
          The cluster stores {storedNames.join(", ")} outside the repository. Saving deploys the
          latest commit again, and restarts the services that change.
        </p>
      )}
      {!patch && !saveButton && <p>Nothing has changed.</p>}
      <Notices tone="bad" messages={[saving.error]} />
    </ResultDialog>
  );
}
