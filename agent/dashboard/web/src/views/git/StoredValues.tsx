// The variables and secret files of a Git source. The API never returns their values.

import { PlusIcon, Trash2Icon } from "lucide-preact";
import { useState } from "preact/hooks";
import { api } from "@/api/client";
import { GitSettingKind, type GitSource } from "@/generated";
import { Badge } from "@/ui/Badge";
import { Card } from "@/ui/Card";
import { DialogButton, FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { InputField, TextField } from "@/ui/fields";
import { type Column, Table } from "@/ui/Table";
import { withWarnings } from "./warnings";

export const SYNC_EFFECT =
  "The newest commit is deployed again with this change, unless syncing is suspended.";

interface StoredValue {
  stack: string;
  kind: "Variable" | "Secret file";
  name: string;
  /** Whether the last sync found that the value does not arrive, or not everywhere. */
  isIneffective: boolean;
}

const COLUMNS: Column<StoredValue>[] = [
  { title: "Name", cell: ({ name }) => <code>{name}</code> },
  { title: "Type", cell: ({ kind }) => kind },
  {
    title: "Warning",
    cell: ({ isIneffective }) =>
      isIneffective ? <Badge tone="warning" label="Unused or overridden" /> : null,
  },
  {
    title: "Actions",
    kind: "actions",
    cell: (value) => (
      <DialogButton variant="quiet" icon={Trash2Icon} dialog={<DeleteDialog {...value} />}>
        Delete
      </DialogButton>
    ),
  },
];

export function StoredValues({ source }: { source: GitSource }) {
  const { stack, variables, secretFiles, ineffectiveSettings } = source;
  const row = (kind: StoredValue["kind"], name: string): StoredValue => {
    const settingKind = kind === "Variable" ? GitSettingKind.VARIABLE : GitSettingKind.SECRET_FILE;
    const isIneffective = ineffectiveSettings.some(
      (setting) => setting.kind === settingKind && setting.name === name,
    );
    return { stack, kind, name, isIneffective };
  };
  const rows = [
    ...variables.map((name) => row("Variable", name)),
    ...secretFiles.map((name) => row("Secret file", name)),
  ];
  const actions = (
    <span class="row">
      <DialogButton icon={PlusIcon} dialog={<VariablesDialog stack={stack} />}>
        Set variables
      </DialogButton>
      <DialogButton icon={PlusIcon} dialog={<SecretFileDialog stack={stack} />}>
        Set secret file
      </DialogButton>
    </span>
  );
  const empty = <p class="card-body muted">Store values here that do not belong in Git.</p>;
  return (
    <Card title="Variables and secret files" actions={actions}>
      <Table rows={rows} columns={COLUMNS} rowKey={({ kind, name }) => kind + name} empty={empty} />
    </Card>
  );
}

/** Reads the value of a `VariablesField`, as part of a request that sets a Git source. */
export async function readVariables(field: (name: string) => string) {
  const { values, templates } = await api.projects.parseVariables({ text: field("variables") });
  return { setVariables: values, variableTemplates: templates };
}

export function VariablesField({ required }: { required?: boolean }) {
  return (
    <TextField
      label="Variables"
      name="variables"
      rows={3}
      required={required}
      hint="NAME=VALUE lines as in .env, so put a value with $ in single quotes. They are stored encrypted, and are not shown here again."
    />
  );
}

function VariablesDialog({ stack }: { stack: string }) {
  const save: SubmitHandler = async (field) => {
    const variables = await readVariables(field);
    const response = await api.gitSources.setGitSource({ stack, ...variables });
    return withWarnings("Saved the variables", response);
  };
  return (
    <FormDialog title="Set variables" submitLabel="Save" onSubmit={save}>
      <VariablesField required />
      <p>Other variables keep their values. {SYNC_EFFECT}</p>
    </FormDialog>
  );
}

function SecretFileDialog({ stack }: { stack: string }) {
  const [file, setFile] = useState<File>();
  const save: SubmitHandler = async (field) => {
    const path = field("path").trim().replace(/^\.\//, "");
    const content = new Uint8Array(await (file ?? new Blob([field("content")])).arrayBuffer());
    const response = await api.gitSources.setGitSource({
      stack,
      setSecretFiles: { [path]: content },
    });
    return withWarnings(`Saved ${path}`, response);
  };
  return (
    <FormDialog title="Set a secret file" submitLabel="Save" onSubmit={save}>
      <InputField
        label="Path"
        name="path"
        required
        hint="Where the compose file expects it, such as secrets/db_password.txt."
      />
      <TextField label="Content" name="content" required disabled={Boolean(file)} />
      <InputField
        label="Or upload a file"
        type="file"
        onChange={(event) => setFile(event.currentTarget.files?.[0])}
      />
      <p>{SYNC_EFFECT}</p>
    </FormDialog>
  );
}

function DeleteDialog({ stack, kind, name }: StoredValue) {
  const remove = async () => {
    const change =
      kind === "Variable" ? { removeVariables: [name] } : { removeSecretFiles: [name] };
    await api.gitSources.setGitSource({ stack, ...change });
    return `Deleted ${name}`;
  };
  return (
    <FormDialog title={`Delete ${name}?`} submitLabel="Delete" destructive onSubmit={remove}>
      <p>{SYNC_EFFECT}</p>
    </FormDialog>
  );
}
