import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { Link } from "wouter-preact";
import { navigate } from "wouter-preact/use-browser-location";
import { api } from "@/api/client";
import { useAction, useQuery } from "@/api/hooks";
import type { RenderTemplateResponse, TemplateEntry } from "@/generated";
import { allowableAddress } from "@/model/catalog";
import type { Proposal } from "@/model/source/proposal";
import { isAdmin, user } from "@/state/user";
import { Button } from "@/ui/Button";
import { Card } from "@/ui/Card";
import { Checkbox, InputField } from "@/ui/fields";
import { Loaded, Notice, Notices } from "@/ui/states";
import { newStackDraft, startNewStack } from "@/views/deploy/draft";

type FieldReader = (name: string) => string;

/** A template's project, and the name of the stack for which it was generated. */
interface Generated {
  stack: string;
  response: RenderTemplateResponse;
}

async function generate(template: TemplateEntry, field: FieldReader): Promise<Generated> {
  const stack = field("stack").trim();
  const response = await api.templates.renderTemplate({
    template: template.name,
    stack,
    domain: field("domain")
      .trim()
      .toLowerCase()
      .replace(/^https?:\/\/|\/$/g, ""),
    email: field("email").trim(),
    allow: field("allow").match(/[^\s,]+/g) ?? [],
  });
  return { stack, response };
}

/** Writes the answers to the project's `.env`, and opens the project in the editor. */
async function openInEditor({ stack, response }: Generated, answer: FieldReader) {
  const { fields, notes, template } = response;
  let { project } = response;
  if (!project) throw new Error("The template has no files");

  for (const { name } of fields) {
    const value = answer(name);
    if (!value) continue;
    const proposal: Proposal = await api.projects.proposeEdit({
      project,
      template: `$${name}`,
      value,
    });
    project = proposal.assignedProject ?? project;
  }
  await startNewStack({ stack, project, template: { title: template?.title || stack, notes } });
  navigate("/deploy");
}

/**
 * Asks for a template's values, and then for the variables that it leaves unset. The project is
 * generated once, so its passwords do not change between the steps.
 */
export function InstallForm({ template }: { template: TemplateEntry }) {
  const [generated, setGenerated] = useState<Generated>();
  const { busy, error, run } = useAction();

  const proceed = async (field: FieldReader) => {
    if (generated) return openInEditor(generated, field);
    const result = await generate(template, field);
    if (result.response.fields.length === 0) return openInEditor(result, field);
    setGenerated(result);
  };
  const submit = (event: JSX.TargetedSubmitEvent<HTMLFormElement>) => {
    event.preventDefault();
    const form = new FormData(event.currentTarget);
    run(() => proceed((name) => String(form.get(name) ?? "")));
  };

  return (
    <Card title={generated ? `Variables of ${generated.stack}` : "Install"}>
      <form class="card-body" onSubmit={submit}>
        {generated ? <UnsetVariables {...generated} /> : <StackFields template={template} />}
        <Notices tone="bad" messages={[error]} />
        <div class="row">
          <Button type="submit" variant="primary" busy={busy}>
            Continue
          </Button>
          <small>Nothing is deployed until you have reviewed the files and the plan.</small>
        </div>
      </form>
    </Card>
  );
}

function StackFields({ template }: { template: TemplateEntry }) {
  const patterns = user.value?.access?.stacks.join(", ");
  return (
    <>
      <InputField
        label="Stack name"
        name="stack"
        required
        defaultValue={template.name.toLowerCase().replace(/[^a-z0-9]+/g, "-")}
        hint={isAdmin() ? undefined : `Your role allows: ${patterns}`}
      />
      {template.needsDomain && (
        <>
          <InputField
            label="Domain"
            name="domain"
            required
            placeholder="app.example.com"
            hint="Point its DNS record at the cluster. A private name such as app.lan works too."
          />
          <AllowField />
        </>
      )}
      {template.needsEmail && (
        <InputField
          label="Email"
          name="email"
          type="email"
          required
          hint="The address of the application's first user."
        />
      )}
      <DraftNotice />
    </>
  );
}

/** Starts with the user's present address, which may have changed since the login. */
function AllowField() {
  const query = useQuery((options) => api.tokens.whoAmI({}, options), []);
  return (
    <Loaded query={query}>
      {({ address }) => {
        const own = allowableAddress(address);
        return (
          <InputField
            label="Allowed addresses"
            name="allow"
            defaultValue={own}
            hint={`The first visitor can often become the application's admin, so admit only yourself${own && ` (${own})`} at first. Later, remove "allow" from compose.yaml. Leave empty to admit everyone.`}
          />
        );
      }}
    </Loaded>
  );
}

/** Asks before the editor's present content is replaced. */
function DraftNotice() {
  const draft = newStackDraft();
  if (!draft) return null;
  return (
    <>
      <Notice tone="warning">
        <p>
          The editor has an{" "}
          <Link class="advice" href="/deploy">
            undeployed draft
          </Link>{" "}
          of {draft.stack || "a new stack"}.
        </p>
      </Notice>
      <Checkbox label="Discard that draft" required />
    </>
  );
}

function UnsetVariables({ response }: Generated) {
  return (
    <>
      <p>The template has no value for these variables.</p>
      {response.fields.map(({ name, required }) => (
        <InputField
          key={name}
          label={name}
          name={name}
          required={required}
          hint={required ? undefined : "Optional"}
        />
      ))}
    </>
  );
}
