// The questions for the grants, variables and files that a waiting commit lacks.

import { useState } from "preact/hooks";
import type { GitMissingInputs, MissingGrant, MissingVariable } from "@/generated";
import { capitalize } from "@/model/format";
import { isEnvFile, type Uploads } from "@/model/gitAnswers";
import { canGrant, isAdmin } from "@/state/user";
import { InputField, TextField } from "@/ui/fields";
import { Notice } from "@/ui/states";

interface Props {
  missing: GitMissingInputs;
  /** Receives the files that the user selects. */
  uploads: Uploads;
}

/** The form fields that `readAnswers` reads. */
export function MissingInputFields({ missing: { grants, variables, files }, uploads }: Props) {
  return (
    <>
      {grants.length > 0 && <Grants grants={grants} />}
      {variables.length > 0 && (
        <div class="git-fields">
          {variables.map((variable) => (
            <VariableField key={variable.name} variable={variable} />
          ))}
        </div>
      )}
      {files.map((path) => (
        <FileField
          key={path}
          path={path}
          uploads={uploads}
          required={!isEnvFile(path)}
          hint="The project names this file, and the repository lacks it."
        />
      ))}
      {variables.length + files.length > 0 && (
        <p class="muted">The cluster stores these values encrypted. They are not committed.</p>
      )}
    </>
  );
}

function Grants({ grants }: { grants: MissingGrant[] }) {
  const named = isAdmin() ? grants.filter(({ mustBeNamed }) => mustBeNamed) : [];
  const title = grants.every(({ grant }) => canGrant(grant))
    ? "Everyone who can push to the repository gets these grants"
    : "An admin must accept these grants";
  return (
    <>
      <Notice tone="warning" title={title}>
        {grants.map(({ grant, reason }) => (
          <div key={grant}>
            <code>{grant}</code> for {reason}
          </div>
        ))}
      </Notice>
      {grants.some(({ grant }) => grant === "host") && (
        <Notice tone="bad">The grant host is equivalent to root on every node.</Notice>
      )}
      {named.map(({ grant }) => (
        <InputField
          key={grant}
          label={`Type ${grant} to allow it`}
          name={`grant:${grant}`}
          required
          hint="The Docker socket gives everyone who can push a role in the whole cluster. Only admins can then change or approve this source."
        />
      ))}
    </>
  );
}

function VariableField({ variable: { name, hint, required } }: { variable: MissingVariable }) {
  return (
    <TextField
      label={name}
      name={`variable:${name}`}
      rows={1}
      required={required}
      hint={required ? capitalize(hint || "required.") : "Optional. Defaults to an empty string."}
    />
  );
}

interface FileProps {
  path: string;
  uploads: Uploads;
  required?: boolean;
  hint?: string;
}

export function FileField({ path, uploads, required, hint }: FileProps) {
  const [isUploaded, setUploaded] = useState(false);
  const select = (file?: File) => {
    uploads.set(path, file);
    setUploaded(Boolean(file));
  };
  return (
    <div class="git-fields">
      <TextField
        label={`Content of ${path}`}
        name={`file:${path}`}
        rows={3}
        required={required}
        disabled={isUploaded}
        hint={hint}
      />
      <InputField
        label={`Or upload ${path}`}
        type="file"
        onChange={(event) => select(event.currentTarget.files?.[0])}
      />
    </div>
  );
}
