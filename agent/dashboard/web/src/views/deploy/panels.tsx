// The cards beside the compose editor.

import { CircleAlertIcon, CircleCheckIcon, TriangleAlertIcon } from "lucide-preact";
import { type ComposeProject, DiagnosticSeverity, type ProjectDiagnostic } from "@/generated";
import { plural } from "@/model/format";
import { isAdmin, user } from "@/state/user";
import { Card } from "@/ui/Card";
import { Checkbox, InputField, TextField } from "@/ui/fields";
import { Message } from "@/ui/text";
import type { Draft } from "./draft";

export function DeploySettings({
  draft: { stack, options },
  isNew,
  onChange,
}: {
  draft: Draft;
  isNew: boolean;
  onChange: (change: Partial<Draft>) => void;
}) {
  const hint = isAdmin()
    ? "Required, unless the compose file has a top-level name."
    : `Your role allows: ${user.value?.access?.stacks.join(", ")}`;
  const toggle = (name: keyof Draft["options"]) => ({
    checked: options[name],
    onChange: () => onChange({ options: { ...options, [name]: !options[name] } }),
  });
  return (
    <Card title="Settings" padded>
      {isNew ? (
        <InputField
          label="Stack name"
          hint={hint}
          value={stack}
          onInput={(event) => onChange({ stack: event.currentTarget.value.trim() })}
        />
      ) : (
        <>
          <Checkbox label="Update images whose tags have moved" {...toggle("resolveImages")} />
          <Checkbox label="Remove services from other compose files" {...toggle("prune")} />
        </>
      )}
    </Card>
  );
}

export function Problems({
  diagnostics,
  error,
}: {
  diagnostics: ProjectDiagnostic[];
  error?: string;
}) {
  return (
    <Card title="Problems">
      <ul class="list" aria-live="polite">
        {error && (
          <li data-tone="bad">
            <CircleAlertIcon />
            <div>
              <Message text={error} />
            </div>
          </li>
        )}
        {diagnostics.map(({ severity, file, line, column, message }) => (
          <li
            key={`${file}:${line}:${column}:${message}`}
            data-tone={severity === DiagnosticSeverity.ERROR ? "bad" : "warning"}
          >
            {severity === DiagnosticSeverity.ERROR ? <CircleAlertIcon /> : <TriangleAlertIcon />}
            <div>
              <Message text={message} />
              {line > 0 && <small>{`${file}:${line}:${column}`}</small>}
            </div>
          </li>
        ))}
        {!error && diagnostics.length === 0 && (
          <li class="muted" data-tone="good">
            <CircleCheckIcon />
            No problems found
          </li>
        )}
      </ul>
    </Card>
  );
}

/** Edits the variables that were stored with the stack. They start hidden, as some are secrets. */
export function Variables({
  project,
  onChange,
}: {
  project: ComposeProject;
  onChange: (project: ComposeProject) => void;
}) {
  const { variables } = project;
  const names = Object.keys(variables).sort();
  if (names.length === 0) return null;
  return (
    <Card title="Variables" padded>
      <details>
        <summary>Show {plural(names.length, "value")}</summary>
        <div class="column">
          <small>These values override an .env file.</small>
          {names.map((name) => (
            <TextField
              key={name}
              label={name}
              rows={1}
              value={variables[name]}
              onInput={(event) =>
                onChange({
                  ...project,
                  variables: { ...variables, [name]: event.currentTarget.value },
                })
              }
            />
          ))}
        </div>
      </details>
    </Card>
  );
}
