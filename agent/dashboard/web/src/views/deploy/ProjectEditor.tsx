import { FileCodeIcon, PlusIcon } from "lucide-preact";
import { useMemo, useState } from "preact/hooks";
import type { ComposeProject, ProjectDiagnostic } from "@/generated";
import { Button } from "@/ui/Button";
import { Card } from "@/ui/Card";
import { DialogButton, FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { InputField } from "@/ui/fields";
import { lazy } from "@/ui/lazy";
import { DEFAULT_FILE, fileText, withFile } from "./draft";

export const LazyEditor = lazy(async () => (await import("./Editor")).Editor);

interface ProjectEditorProps {
  project: ComposeProject;
  diagnostics: ProjectDiagnostic[];
  onChange: (project: ComposeProject) => void;
}

export function ProjectEditor({ project, diagnostics, onChange }: ProjectEditorProps) {
  const [selected, select] = useState(project.composeFiles[0]);
  const find = (path?: string) => project.files.find((file) => file.path === path);
  const file = find(selected) ?? project.files[0];
  const path = file?.path ?? DEFAULT_FILE;
  const fileDiagnostics = useMemo(
    () => diagnostics.filter((diagnostic) => diagnostic.file === path),
    [diagnostics, path],
  );

  const addFile: SubmitHandler = async (field) => {
    const added = field("path").trim().replace(/^\.\//, "");
    if (find(added)) throw new Error(`${added} already exists`);
    onChange(withFile(project, added, ""));
    select(added);
    return `Added ${added}`;
  };
  const addDialog = (
    <FormDialog title="Add a file" submitLabel="Add" onSubmit={addFile}>
      <InputField
        label="Path"
        name="path"
        required
        hint="A file that the compose file uses, such as .env or nginx.conf."
      />
      <p>Files that you add to a read-only mounted directory replace all of its deployed files.</p>
    </FormDialog>
  );

  return (
    <Card>
      <div class="toolbar">
        {project.files.map((item) => (
          <Button
            key={item.path}
            icon={FileCodeIcon}
            aria-pressed={item === file}
            onClick={() => select(item.path)}
          >
            {item.path}
          </Button>
        ))}
        <DialogButton variant="quiet" icon={PlusIcon} dialog={addDialog}>
          Add file
        </DialogButton>
      </div>
      <LazyEditor
        key={path}
        label={path}
        text={fileText(file)}
        diagnostics={fileDiagnostics}
        onChange={(text) => onChange(withFile(project, path, text))}
      />
      <p class="footnote">Tab indents. To leave the editor, press Esc and then Tab.</p>
    </Card>
  );
}
