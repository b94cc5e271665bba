import { PlusIcon, Trash2Icon } from "lucide-preact";
import type { ComposeProject } from "@/generated";
import { plural } from "@/model/format";
import { IconButton } from "@/ui/Button";
import { Card } from "@/ui/Card";
import { DialogButton, FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { InputField, TextField } from "@/ui/fields";

/** Edits the variables that no env file supplies. They start hidden, as some are secrets. */
export function Variables({
  project,
  onChange,
}: {
  project: ComposeProject;
  onChange: (project: ComposeProject) => void;
}) {
  const { variables } = project;
  const names = Object.keys(variables).sort();
  const set = (name: string, value: string) =>
    onChange({ ...project, variables: { ...variables, [name]: value } });
  const remove = (name: string) =>
    onChange({
      ...project,
      variables: Object.fromEntries(Object.entries(variables).filter(([key]) => key !== name)),
    });
  const add: SubmitHandler = async (field) => {
    const name = field("name").trim();
    if (!/^[^\s=]+$/.test(name)) throw new Error("A name cannot contain spaces or =");
    if (names.includes(name)) throw new Error(`${name} already exists`);
    set(name, field("value"));
    return `Added ${name}`;
  };
  const dialog = (
    <FormDialog title="Add a variable" submitLabel="Add" onSubmit={add}>
      <InputField label="Name" name="name" required />
      <TextField label="Value" name="value" rows={1} />
    </FormDialog>
  );
  return (
    <Card
      title="Variables"
      padded
      actions={
        <DialogButton variant="quiet" icon={PlusIcon} dialog={dialog}>
          Add variable
        </DialogButton>
      }
    >
      <small>Saved variables override an .env file, as those of a shell do.</small>
      {names.length > 0 && (
        <details>
          <summary>Show {plural(names.length, "value")}</summary>
          <div class="column">
            {names.map((name) => (
              <div key={name} class="row">
                <TextField
                  label={name}
                  rows={1}
                  value={variables[name]}
                  onInput={(event) => set(name, event.currentTarget.value)}
                />
                <IconButton
                  label={`Delete ${name}`}
                  icon={Trash2Icon}
                  onClick={() => remove(name)}
                />
              </div>
            ))}
          </div>
        </details>
      )}
    </Card>
  );
}
