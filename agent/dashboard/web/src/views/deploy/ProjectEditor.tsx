import { FileCodeIcon, PencilIcon, PlusIcon, Trash2Icon } from "lucide-preact";
import { useMemo, useState } from "preact/hooks";
import type { ComposeProject, ProjectDiagnostic } from "@/generated";
import { Button } from "@/ui/Button";
import { Card } from "@/ui/Card";
import { DialogButton, FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { InputField } from "@/ui/fields";
import { lazy } from "@/ui/lazy";
import { DEFAULT_FILE, fileText, isText, withFile, withoutFile } from "./draft";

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

  const isOnlyComposeFile =
    project.composeFiles.length < 2 && path === (project.composeFiles[0] ?? project.files[0]?.path);

  const newPath = (text: string) => {
    const name = text.trim().replace(/^\.\//, "");
    if (!name || name.endsWith("/")) throw new Error("Enter the path of a file");
    if (find(name)) throw new Error(`${name} already exists`);
    return name;
  };
  const renameFile: SubmitHandler = async (field) => {
    const renamed = newPath(field("path"));
    onChange(withoutFile(project, path, renamed));
    select(renamed);
    return `Renamed ${path} to ${renamed}`;
  };
  const renameDialog = (
    <FormDialog title={`Rename ${path}`} submitLabel="Rename" onSubmit={renameFile}>
      <InputField label="New path" name="path" required defaultValue={path} />
    </FormDialog>
  );
  const deleteFile = async () => {
    onChange(withoutFile(project, path));
    return `Deleted ${path}`;
  };
  const deleteDialog = (
    <FormDialog title={`Delete ${path}`} submitLabel="Delete" destructive onSubmit={deleteFile}>
      <p>The next deploy removes the file from the project. Also remove any mount that names it.</p>
    </FormDialog>
  );
  const addFile: SubmitHandler = async (field) => {
    const added = newPath(field("path"));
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
      <p>
        If the editor does not show the files of a mounted directory, the files that you add replace
        all of them.
      </p>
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
        <DialogButton variant="quiet" icon={PencilIcon} dialog={renameDialog}>
          Rename file
        </DialogButton>
        {!isOnlyComposeFile && (
          <DialogButton variant="quiet" icon={Trash2Icon} dialog={deleteDialog}>
            Delete file
          </DialogButton>
        )}
      </div>
      {isText(file) ? (
        <LazyEditor
          key={path}
          label={path}
          text={fileText(file)}
          diagnostics={fileDiagnostics}
          onChange={(text) => onChange(withFile(project, path, text))}
        />
      ) : (
        <p class="footnote">This binary file cannot be edited here.</p>
      )}
      <p class="footnote">Tab indents. To leave the editor, press Esc and then Tab.</p>
    </Card>
  );
}
