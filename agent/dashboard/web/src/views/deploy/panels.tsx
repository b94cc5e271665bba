// The cards beside the compose editor.

import { CircleAlertIcon, CircleCheckIcon, TriangleAlertIcon } from "lucide-preact";
import { DiagnosticSeverity, type ProjectDiagnostic, SecretChoice } from "@/generated";
import { isAdmin, user } from "@/state/user";
import { Card } from "@/ui/Card";
import { Checkbox, InputField } from "@/ui/fields";
import { Message } from "@/ui/text";
import type { Draft } from "./draft";

export function DeploySettings({
  draft: { stack, options, template },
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
  const toggle = (name: "prune" | "resolveImages") => ({
    checked: options[name],
    onChange: () => onChange({ options: { ...options, [name]: !options[name] } }),
  });
  return (
    <Card title="Settings" padded>
      {isNew ? (
        <InputField
          label="Stack name"
          hint={template ? "The template was filled in for this name." : hint}
          readOnly={Boolean(template)}
          value={stack}
          onInput={(event) => onChange({ stack: event.currentTarget.value.trim() })}
        />
      ) : (
        <>
          <Checkbox
            label="Also update images that have data in a volume"
            {...toggle("resolveImages")}
          />
          <Checkbox label="Remove services from other compose files" {...toggle("prune")} />
          <Checkbox
            label="Overwrite secrets that were rotated by hand"
            checked={Boolean(options.secrets)}
            onChange={() =>
              onChange({
                options: {
                  ...options,
                  secrets: options.secrets ? undefined : SecretChoice.REPLACE,
                },
              })
            }
          />
        </>
      )}
    </Card>
  );
}

/** Shows what to know about a generated project. The text is untrusted, so it gets no links. */
export function TemplateNotes({ title, notes }: NonNullable<Draft["template"]>) {
  return (
    <Card title={`About ${title}`} padded>
      <p>
        Any generated passwords are in <code>.env</code>, and are stored with the stack when you
        deploy it.
      </p>
      {notes.map((note) => (
        <p key={note}>{note}</p>
      ))}
    </Card>
  );
}

export function Problems({
  diagnostics,
  error,
  pending,
}: {
  diagnostics: ProjectDiagnostic[];
  error?: string;
  /** Whether the latest edit has not been validated yet. */
  pending: boolean;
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
        {!error && pending && diagnostics.length === 0 && <li class="muted">Checking…</li>}
        {!error && !pending && diagnostics.length === 0 && (
          <li class="muted" data-tone="good">
            <CircleCheckIcon />
            No problems found
          </li>
        )}
      </ul>
    </Card>
  );
}
