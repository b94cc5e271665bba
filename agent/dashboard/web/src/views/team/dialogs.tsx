import { useState } from "preact/hooks";
import { api } from "@/api/client";
import { type LoginLink, LoginMethod, type UserAccount } from "@/generated";
import { cluster } from "@/state/cluster";
import { user } from "@/state/user";
import { Button, CopyButton } from "@/ui/Button";
import { closeDialog, Dialog, FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { InputField, SelectField } from "@/ui/fields";
import { Notice } from "@/ui/states";
import { Time } from "@/ui/text";
import { AccessFields, readAccess } from "./AccessFields";
import { readLifetime, remainingDays } from "./expiry";
import { withRemainingSources } from "./remainingSources";

const LIFETIME_SECONDS = {
  "15 minutes": 900,
  "1 day": 86_400,
  "3 days": 259_200,
  "14 days": 1_209_600,
};

/** Returns the URL at which other users reach the dashboard. That of `ctl dashboard` is local. */
export async function sharedUrl(): Promise<string> {
  const { publicUrl } = await api.ingress.getIngress({});
  if (publicUrl || location.protocol === "https:") return publicUrl || location.origin;
  throw new Error(
    "Other devices cannot reach this dashboard yet. First publish it on the Ingress page.",
  );
}

function LifetimeField({ initial }: { initial: keyof typeof LIFETIME_SECONDS }) {
  const { [initial]: first, ...others } = LIFETIME_SECONDS;
  return (
    <SelectField label="The link expires in" name="seconds">
      {Object.entries({ [initial]: first, ...others }).map(([label, seconds]) => (
        <option key={label} value={String(seconds)}>
          {label}
        </option>
      ))}
    </SelectField>
  );
}

function AccessDaysField({ initial }: { initial?: string }) {
  return (
    <InputField
      label="Days until their access ends"
      name="days"
      type="number"
      min={1}
      defaultValue={initial}
      hint="Leave empty for access that never expires."
    />
  );
}

export function ExpiryDialog({ account: { name, access, expiresAt } }: { account: UserAccount }) {
  const [initial] = useState(() => remainingDays(expiresAt));
  const submit: SubmitHandler = async (field) => {
    if (field("days") === initial) return `The expiry of ${name} is unchanged`;

    // Zero removes the expiry.
    const accessExpiresIn = readLifetime(field("days")) ?? { seconds: 0n };
    await api.users.updateUser({ name, access, previousAccess: access, accessExpiresIn });
    return `Updated ${name}`;
  };
  return (
    <FormDialog title={`Change the expiry of ${name}`} submitLabel="Save" onSubmit={submit}>
      <AccessDaysField initial={initial} />
      <p class="muted">If their access has already ended, they also need a new link.</p>
    </FormDialog>
  );
}

export function InviteDialog() {
  const submit: SubmitHandler = async (field) => {
    const [base, name] = [await sharedUrl(), field("name").trim()];
    const expiresIn = { seconds: BigInt(field("seconds")) };
    const { link } = await api.users.inviteUser({
      name,
      access: readAccess(field),
      expiresIn,
      accessExpiresIn: readLifetime(field("days")),
    });
    return <LinkDialog name={name} base={base} link={link} />;
  };
  return (
    <FormDialog title="Invite a teammate" submitLabel="Create link" onSubmit={submit}>
      <InputField
        label="Name"
        name="name"
        required
        hint="Shown in events, such as ann or ann@example.com."
      />
      <AccessFields />
      <AccessDaysField />
      <LifetimeField initial="3 days" />
    </FormDialog>
  );
}

export function NewLinkDialog({ name }: { name: string }) {
  const submit: SubmitHandler = async (field) => {
    const base = await sharedUrl();
    const expiresIn = { seconds: BigInt(field("seconds")) };
    const { link } = await api.users.createLoginLink({ name, expiresIn });
    return <LinkDialog name={name} base={base} link={link} />;
  };
  return (
    <FormDialog title={`Add a device for ${name}`} submitLabel="Create link" onSubmit={submit}>
      <p>The new link replaces any unused link. Other devices stay logged in.</p>
      <LifetimeField initial={user.value?.name === `user:${name}` ? "15 minutes" : "3 days"} />
    </FormDialog>
  );
}

function LinkDialog({ name, base, link }: { name: string; base: string; link?: LoginLink }) {
  const url = base + link?.path;
  return (
    <Dialog label="Copy the link">
      <div class="dialog-body">
        <h2>Copy the link</h2>
        <p>
          It logs one browser in as {name}, so send it privately. It expires{" "}
          <Time value={link?.expiresAt} /> and cannot be shown again.
        </p>
        <pre class="code-block">{url}</pre>
        <footer>
          <CopyButton text={url} />
          <Button variant="primary" onClick={closeDialog}>
            Done
          </Button>
        </footer>
      </div>
    </Dialog>
  );
}

export function RemoveUserDialog({
  account: { name, method, createdTokens, invitedUsers },
}: {
  account: UserAccount;
}) {
  const sources = cluster.gitSources.list.filter(
    ({ configuredBy }) => configuredBy === `user:${name}`,
  );
  const remove: SubmitHandler = async (field) => {
    const revokeTokens = createdTokens.length > 0 ? field("tokens") === "revoke" : undefined;
    const { gitSources } = await api.users.removeUser({ name, revokeTokens });
    return withRemainingSources(`Removed ${name}`, gitSources);
  };
  return (
    <FormDialog title={`Remove ${name}?`} submitLabel="Remove" destructive onSubmit={remove}>
      <p>
        This logs {name} out on every device and closes their terminals and log streams. Their
        stacks keep running.
      </p>
      {method === LoginMethod.OIDC && (
        <Notice tone="warning">
          They can log in again while a rule matches. Change the rules under SSO, or their account
          at the provider.
        </Notice>
      )}
      {invitedUsers.length > 0 && (
        <p>
          They invited {invitedUsers.join(", ")}. Those users stay logged in, but unused links from{" "}
          {name} stop working.
        </p>
      )}
      {sources.length > 0 && (
        <Notice tone="warning">{`They chose the Git repository of ${sources.map(({ stack }) => stack).join(", ")}. Syncing is suspended if they did so as a deployer, and otherwise continues.`}</Notice>
      )}
      {createdTokens.length > 0 && (
        <SelectField
          label="The tokens that they created"
          name="tokens"
          required
          hint={createdTokens.join(", ")}
        >
          <option value="">Choose…</option>
          <option value="revoke">Revoke them, which stops the scripts that use them</option>
          <option value="keep">Keep them, although {name} may still have them</option>
        </SelectField>
      )}
      {user.value?.name === `user:${name}` && (
        <Notice tone="warning">You are logged in as this user.</Notice>
      )}
    </FormDialog>
  );
}
