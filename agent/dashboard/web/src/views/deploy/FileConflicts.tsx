import { Button } from "@/ui/Button";
import { Card } from "@/ui/Card";
import { DialogButton, FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { InputField, SelectField } from "@/ui/fields";
import type { FileChoices } from "./draft";

/** Chooses between the project's and the cluster's version of mounted files. */
export function FileConflicts({
  choices,
  onChange,
}: {
  choices?: FileChoices;
  onChange: (choices?: FileChoices) => void;
}) {
  const choose: SubmitHandler = async (field) => {
    const path = field("path").trim();
    const paths = (kind: keyof FileChoices) => [
      ...(choices?.[kind] ?? []).filter((other) => other !== path),
      ...(field("choice") === kind ? [path] : []),
    ];
    onChange({ keep: paths("keep"), overwrite: paths("overwrite") });
    return "Review the plan again";
  };
  const dialog = (
    <FormDialog title="Keep or overwrite a file" submitLabel="Choose" onSubmit={choose}>
      <InputField label="Path" name="path" required hint="A mounted file or directory." />
      <SelectField label="The cluster's copy" name="choice">
        <option value="keep">Keep it</option>
        <option value="overwrite">Overwrite it, and lose its changes</option>
      </SelectField>
    </FormDialog>
  );
  return (
    <Card title="Mounted files" padded>
      <small>
        If a file has changed both here and in the cluster, choose which version to use.
      </small>
      {choices?.keep.map((path) => (
        <p key={path}>Keep {path}</p>
      ))}
      {choices?.overwrite.map((path) => (
        <p key={path}>Overwrite {path}</p>
      ))}
      <div class="row">
        <DialogButton dialog={dialog}>Keep or overwrite</DialogButton>
        {choices && <Button onClick={() => onChange(undefined)}>Clear</Button>}
      </div>
    </Card>
  );
}
