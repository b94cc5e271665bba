import { DownloadIcon, FileCodeIcon, PencilIcon, PlusIcon, Trash2Icon } from "lucide-preact";
import { useMemo, useState } from "preact/hooks";
import { useAction } from "@/api/hooks";
import type { ComposeProject, ProjectDiagnostic } from "@/generated";
import { plural } from "@/model/format";
import {
  changedFiles,
  composeFilesOf,
  fileText,
  findFile,
  isText,
  withFile,
  withoutFile,
} from "@/model/source/files";
import { withUploads } from "@/model/source/upload";
import { Button } from "@/ui/Button";
import { Card } from "@/ui/Card";
import { DialogButton, FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { saveText } from "@/ui/download";
import { InputField, Select, useUrlState } from "@/ui/fields";
import { lazy } from "@/ui/lazy";
import { Notice } from "@/ui/states";
import { showToast } from "@/ui/Toasts";
import { DEFAULT_FILE } from "./draft";
import { UploadButton } from "./Upload";

export const LazyEditor = lazy(async () => (await import("./Editor")).Editor);

/** Larger projects list their files in a menu. */
const MAX_FILE_BUTTONS = 8;
const EXAMPLE = `services:
  web:
    image: nginx:alpine
    ports: ["8080:80"]
    # To serve it over HTTPS, enter your domain:
    # x-shoal-ingress: www.example.com:80
`;

async function downloadSchema() {
  const { SCHEMA } = await import("@/model/source/completion");
  saveText("compose.schema.json", JSON.stringify(SCHEMA, null, 2));
}

interface ProjectEditorProps {
  project: ComposeProject;
  diagnostics: ProjectDiagnostic[];
  readOnlyFiles: string[];
  onChange: (project: ComposeProject) => void;
}

export function ProjectEditor({
  project,
  diagnostics,
  readOnlyFiles,
  onChange,
}: ProjectEditorProps) {
  const [selected, select] = useUrlState("file");
  const action = useAction();
  // The error of an action is shown until the project changes.
  const [actedOn, setActedOn] = useState(project);
  const run = (work: () => Promise<void>) => {
    setActedOn(project);
    return action.run(work);
  };
  const composeFiles = composeFilesOf(project);
  const requested = project.files.find(
    ({ path }) => selected && `${path}/`.startsWith(`${selected}/`),
  );
  const file = requested ?? findFile(project, composeFiles[0]);
  const path = file?.path ?? DEFAULT_FILE;
  const fileDiagnostics = useMemo(
    () => diagnostics.filter((diagnostic) => diagnostic.file === path),
    [diagnostics, path],
  );

  const isReadOnly = readOnlyFiles.includes(path);
  const isOnlyComposeFile = composeFiles.join() === path;
  const isCompose = composeFiles.includes(path) || /compose.*\.ya?ml$/.test(path);
  const upload = (files: File[]) =>
    run(async () => {
      const changed = await withUploads(project, files);
      onChange(changed);
      const uploaded = changedFiles(project, changed).filter(({ after }) => after);
      select(uploaded.length === 1 ? (uploaded[0]?.path ?? "") : "");
      showToast(`Added or changed ${plural(uploaded.length, "file")}`);
    });

  const newPath = (text: string) => {
    const name = text.trim().replace(/^\.\//, "");
    if (!name || name.endsWith("/")) throw new Error("Enter the path of a file");
    if (findFile(project, name)) throw new Error(`${name} already exists`);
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
    select("");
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
        {project.files.length > MAX_FILE_BUTTONS ? (
          <Select label="File" value={path} onChange={select}>
            {project.files.map((item) => (
              <option key={item.path}>{item.path}</option>
            ))}
          </Select>
        ) : (
          project.files.map((item) => (
            <Button
              key={item.path}
              icon={FileCodeIcon}
              aria-pressed={item === file}
              onClick={() => select(item.path)}
            >
              {item.path}
            </Button>
          ))
        )}
      </div>
      <div class="toolbar">
        <UploadButton onSelect={upload} />
        <UploadButton directory onSelect={upload} />
        <DialogButton variant="quiet" icon={PlusIcon} dialog={addDialog}>
          Add file
        </DialogButton>
        {!isReadOnly && (
          <DialogButton variant="quiet" icon={PencilIcon} dialog={renameDialog}>
            Rename file
          </DialogButton>
        )}
        {!isOnlyComposeFile && !isReadOnly && (
          <DialogButton variant="quiet" icon={Trash2Icon} dialog={deleteDialog}>
            Delete file
          </DialogButton>
        )}
        {isOnlyComposeFile && !file?.content.length && (
          <Button
            variant="quiet"
            icon={FileCodeIcon}
            onClick={() => onChange(withFile(project, path, EXAMPLE))}
          >
            Insert example
          </Button>
        )}
      </div>
      {action.error && actedOn === project && <Notice tone="bad">{action.error}</Notice>}
      {selected && !requested && (
        <Notice tone="neutral">
          The stored project lacks {selected}, for example because it is large. Files that you add
          at that path replace it.
        </Notice>
      )}
      {isReadOnly && (
        <Notice tone="neutral">
          Each sync generates this file. Change the domains or the override file on the Git tab
          instead.
        </Notice>
      )}
      {isText(file) ? (
        <LazyEditor
          key={path}
          label={path}
          isCompose={isCompose}
          text={fileText(file)}
          diagnostics={fileDiagnostics}
          onChange={isReadOnly ? undefined : (text) => onChange(withFile(project, path, text))}
        />
      ) : (
        <p class="footnote">This binary file cannot be edited here.</p>
      )}
      <div class="footnote row">
        <span>
          Ctrl+Space completes keys. Tab indents. To leave the editor, press Esc and then Tab.
        </span>
        <Button variant="quiet" icon={DownloadIcon} onClick={() => run(downloadSchema)}>
          JSON Schema
        </Button>
      </div>
    </Card>
  );
}
