import { create } from "@bufbuild/protobuf";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { type OidcProvider, OidcProviderSchema, type OidcRule, OidcRuleSchema } from "@/generated";
import { user } from "@/state/user";
import { FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { InputField, TextField } from "@/ui/fields";
import { Loaded, Notice } from "@/ui/states";
import { AccessFields, lines, readAccess, roleName, words } from "./AccessFields";

const DEFAULT_SESSION_HOURS = 12;

interface Change {
  provider?: OidcProvider;
  previousProvider?: OidcProvider;
  clientSecret?: string;
}

export function sessionHours(provider?: OidcProvider): number {
  return Number(provider?.sessionLifetime?.seconds) / 3600 || DEFAULT_SESSION_HOURS;
}

/** Returns the names of the users whom a change affects, with the effect on each. */
async function preview(change: Change) {
  const { changedUsers, removedUsers } = await api.users.setOidcProvider({
    ...change,
    dryRun: true,
  });
  return [
    ...removedUsers.map((name) => ({ name, effect: "is logged out" })),
    ...changedUsers.map(({ name, access }) => {
      const scope = access?.stacks[0]
        ? ` (${[...access.stacks, ...access.grants].join(", ")})`
        : " (all stacks)";
      return { name, effect: `gets the ${roleName(access?.role).toLowerCase()} role${scope}` };
    }),
  ];
}

async function save(change: Change) {
  await api.users.setOidcProvider(change);
  return change.provider ? "Saved the single sign-on settings" : "Disconnected the provider";
}

async function reviewOrSave(change: Change) {
  if ((await preview(change)).length === 0) return save(change);
  return <ReviewDialog title="Apply this change?" label="Apply" change={change} />;
}

export function ReviewDialog({
  title,
  label,
  change,
}: {
  title: string;
  label: string;
  change: Change;
}) {
  const query = useQuery(() => preview(change), []);
  return (
    <FormDialog
      title={title}
      submitLabel={label}
      destructive
      disabled={!query.data}
      onSubmit={() => save(change)}
    >
      <Loaded query={query}>
        {(affected) => (
          <>
            {change.provider?.required && !change.previousProvider?.required && (
              <Notice tone="warning">
                Invitations and logins with a token end. Creating API tokens and undoing this then
                need SSH access to a manager.
              </Notice>
            )}
            {affected.length === 0 && <p>No current user is affected.</p>}
            {affected.map(({ name, effect }) => (
              <p key={name}>
                <strong>{name}</strong> {effect}.
              </p>
            ))}
            {affected.some(({ name }) => user.value?.name === `user:${name}`) && (
              <Notice tone="warning">
                You lose the admin role, so you may be unable to undo this change.
              </Notice>
            )}
          </>
        )}
      </Loaded>
    </FormDialog>
  );
}

function RuleFields({ rule }: { rule?: OidcRule }) {
  return (
    <>
      <TextField
        label="Required claims"
        name="claims"
        rows={2}
        required
        defaultValue={rule?.claims.join("\n")}
        hint="One per line, such as groups=ops or email=*@example.com. All must match."
      />
      <AccessFields access={rule?.access} />
    </>
  );
}

function readRule(field: (name: string) => string): OidcRule {
  return create(OidcRuleSchema, { claims: lines(field("claims")), access: readAccess(field) });
}

export function RuleDialog({ provider, rule }: { provider: OidcProvider; rule?: OidcRule }) {
  const submit: SubmitHandler = (field) => {
    const rules = [...provider.rules];
    rules[rule ? rules.indexOf(rule) : rules.length] = readRule(field);
    return reviewOrSave({ provider: { ...provider, rules }, previousProvider: provider });
  };
  return (
    <FormDialog title={rule ? "Edit the rule" : "Add a rule"} submitLabel="Save" onSubmit={submit}>
      <RuleFields rule={rule} />
    </FormDialog>
  );
}

export function ProviderDialog({
  provider,
  redirectUri,
}: {
  provider?: OidcProvider;
  redirectUri: string;
}) {
  const submit: SubmitHandler = (field) =>
    reviewOrSave({
      provider: create(OidcProviderSchema, {
        issuer: field("issuer").trim(),
        clientId: field("client").trim(),
        displayName: field("name").trim(),
        scopes: words(field("scopes")),
        caPem: field("ca"),
        required: provider?.required,
        rules: provider?.rules ?? [readRule(field)],
        sessionLifetime: { seconds: BigInt(Math.round(Number(field("hours")) * 3600)) },
      }),
      previousProvider: provider,
      clientSecret: field("secret").trim() || undefined,
    });
  return (
    <FormDialog
      title={provider ? "Edit the provider" : "Connect a provider"}
      submitLabel="Save"
      onSubmit={submit}
    >
      <p>At the provider, register a web application with this redirect URI:</p>
      <pre class="code-block">{redirectUri}</pre>
      <InputField
        label="Issuer URL"
        name="issuer"
        type="url"
        required
        defaultValue={provider?.issuer}
      />
      <InputField label="Client ID" name="client" required defaultValue={provider?.clientId} />
      <InputField
        label="Client secret"
        name="secret"
        type="password"
        autocomplete="new-password"
        hint={
          provider
            ? "Leave empty to keep it. Enter it again if you change the issuer or the client ID."
            : "Leave empty for a public client."
        }
      />
      {!provider && <RuleFields />}
      <details>
        <summary>More options</summary>
        <div class="column">
          <InputField
            label="Name on the login button"
            name="name"
            defaultValue={provider?.displayName}
          />
          <InputField
            label="Additional scopes"
            name="scopes"
            defaultValue={provider?.scopes.join(" ")}
          />
          <InputField
            label="Session lifetime in hours"
            name="hours"
            type="number"
            step="any"
            defaultValue={sessionHours(provider)}
            hint="A user whom you disable at the provider keeps access for up to this long."
          />
          <TextField
            label="CA certificates"
            name="ca"
            rows={3}
            defaultValue={provider?.caPem}
            hint="In PEM format, if the provider has a private CA."
          />
        </div>
      </details>
    </FormDialog>
  );
}
