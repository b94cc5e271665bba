import { api } from "@/api/client";
import type { ApiToken } from "@/generated";
import { user } from "@/state/user";
import { Button, CopyButton } from "@/ui/Button";
import { closeDialog, Dialog, FormDialog, openDialog, type SubmitHandler } from "@/ui/Dialog";
import { InputField } from "@/ui/fields";
import { Notice } from "@/ui/states";
import { AccessFields, readAccess } from "@/views/team/AccessFields";
import { readLifetime } from "@/views/team/expiry";
import { withRemainingSources } from "@/views/team/remainingSources";

export function CreateTokenDialog() {
  const submit: SubmitHandler = async (field) => {
    const name = field("name");
    const { secret } = await api.tokens.createToken({
      name,
      access: readAccess(field),
      expiresIn: readLifetime(field("days")),
    });
    openDialog(<NewTokenDialog secret={secret} />);
    return `Created ${name}`;
  };
  return (
    <FormDialog title="Create a token" submitLabel="Create" onSubmit={submit}>
      <InputField label="Name" name="name" required />
      <AccessFields />
      <InputField
        label="Days until it expires"
        name="days"
        type="number"
        min={1}
        defaultValue={30}
        hint="Leave empty for a token that never expires."
      />
    </FormDialog>
  );
}

function NewTokenDialog({ secret }: { secret: string }) {
  return (
    <Dialog label="Copy your token">
      <div class="dialog-body">
        <h2>Copy your token</h2>
        <p>The cluster stores only its hash, so it cannot be shown again.</p>
        <pre class="code-block">{secret}</pre>
        <footer>
          <CopyButton text={secret} />
          <Button variant="primary" onClick={closeDialog}>
            Done
          </Button>
        </footer>
      </div>
    </Dialog>
  );
}

export function RevokeTokenDialog({ token: { id, name } }: { token: ApiToken }) {
  const revoke = async () => {
    const { gitSources } = await api.tokens.revokeToken({ token: id });
    return withRemainingSources(`Revoked ${name}`, gitSources);
  };
  return (
    <FormDialog title={`Revoke ${name}?`} submitLabel="Revoke" destructive onSubmit={revoke}>
      <p>
        Every client that uses this token loses access immediately, including its open terminals and
        log streams. This cannot be undone.
      </p>
      {user.value?.name === `token:${name}` && (
        <Notice tone="warning">You are logged in with this token.</Notice>
      )}
    </FormDialog>
  );
}
