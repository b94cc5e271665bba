import { useState } from "preact/hooks";
import { navigate } from "wouter-preact/use-browser-location";
import { api } from "@/api/client";
import type { GitSource } from "@/generated";
import { readCopiedValues, type Uploads } from "@/model/gitAnswers";
import { paths } from "@/model/paths";
import { FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { Checkbox, InputField, SelectField, TextField } from "@/ui/fields";
import { DomainFields, readDomains } from "../Domains";
import { FileField } from "../MissingInputs";
import { NewStackField } from "../NewStackField";
import { withInlineWarnings } from "../warnings";

/** Creates a source with the repository, credentials and settings of `original`, and its own values. */
export function AddEnvironmentDialog({ original }: { original: GitSource }) {
  const { spec } = original;
  const [stack, setStack] = useState("");
  const [followed, setFollowed] = useState("");
  const [uploads] = useState<Uploads>(() => new Map());

  const add: SubmitHandler = async (field, consent) => {
    const reference = followed ? (spec?.reference ?? "") : field("reference").trim();
    const request = {
      stack,
      copyFrom: original.stack,
      expectedGeneration: 0n,
      spec: spec && { ...spec, reference, requireApproval: Boolean(field("requireApproval")) },
      follow: followed ? { stack: followed } : undefined,
      setDomains: readDomains(field),
      ...(await readCopiedValues(original, field, uploads)),
      sync: { askForUnsetVariables: true },
    };
    const response = await api.gitSources.setGitSource(request, consent);
    navigate(paths.git(stack));
    return withInlineWarnings(`Added the environment ${stack}`, response);
  };
  return (
    <FormDialog wide title="Add an environment" submitLabel="Deploy" onSubmit={add}>
      <p>
        The new stack gets the repository, credentials and settings of {original.stack}, but not its
        variables, secret files, domains, grants or override file.
      </p>
      <NewStackField value={stack} onChange={setStack} />
      <div class="git-fields">
        <SelectField
          label="Deploy"
          value={followed}
          onChange={(event) => setFollowed(event.currentTarget.value)}
        >
          <option value="">A branch or tag</option>
          <option value={original.stack}>What {original.stack} has deployed</option>
        </SelectField>
        {!followed && (
          <InputField
            label="Branch or tag"
            name="reference"
            placeholder="The default branch"
            defaultValue={spec?.reference}
          />
        )}
      </div>
      <Checkbox
        key={followed}
        label="Wait for approval before every change"
        name="requireApproval"
        defaultChecked={Boolean(followed)}
      />
      <DomainFields />
      <ValueFields original={original} uploads={uploads} />
    </FormDialog>
  );
}

/** The form fields that `readCopiedValues` reads. */
function ValueFields({ original, uploads }: { original: GitSource; uploads: Uploads }) {
  const { stack, variables, secretFiles } = original;
  if (variables.length + secretFiles.length === 0) return null;
  return (
    <>
      <p>
        {stack} stores these values. Enter those of the new stack, or leave a field empty to leave
        it unset.
      </p>
      {variables.length > 0 && (
        <div class="git-fields">
          {variables.map((name) => (
            <TextField key={name} label={name} name={`variable:${name}`} rows={1} />
          ))}
        </div>
      )}
      {secretFiles.map((path) => (
        <FileField key={path} path={path} uploads={uploads} />
      ))}
    </>
  );
}
