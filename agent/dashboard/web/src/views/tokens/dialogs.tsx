import { useState } from "preact/hooks";
import { api } from "@/api/client";
import { type ApiToken, UserRole } from "@/generated";
import { sentenceCase } from "@/model/format";
import { user } from "@/state/user";
import { Button, CopyButton } from "@/ui/Button";
import { closeDialog, Dialog, FormDialog, openDialog, type SubmitHandler } from "@/ui/Dialog";
import { InputField, SelectField } from "@/ui/fields";
import { Notice } from "@/ui/states";

const SECONDS_PER_DAY = 86_400;

const ROLES = new Map([
  [UserRole.VIEWER, "Reads state and logs. Sees no secrets or environment values."],
  [UserRole.DEPLOYER, "Manages the listed stacks, without access to the hosts."],
  [UserRole.ADMIN, "May do everything. Equivalent to root on every node."],
]);

const words = (text: string) => text.match(/[^\s,]+/g) ?? [];

export function CreateTokenDialog() {
  const [role, setRole] = useState(UserRole.VIEWER);
  const submit: SubmitHandler = async (field) => {
    const name = field("name");
    const days = Number(field("days"));
    const { secret } = await api.tokens.createToken({
      name,
      access: { role, stacks: words(field("stacks")), grants: words(field("grants")) },
      expiresIn: days ? { seconds: BigInt(days * SECONDS_PER_DAY) } : undefined,
    });
    openDialog(<NewTokenDialog secret={secret} />);
    return `Created ${name}`;
  };
  return (
    <FormDialog title="Create a token" submitLabel="Create" onSubmit={submit}>
      <InputField label="Name" name="name" required />
      <SelectField
        label="Role"
        hint={ROLES.get(role)}
        value={role}
        onChange={(event) => setRole(Number(event.currentTarget.value))}
      >
        {[...ROLES.keys()].map((value) => (
          <option key={value} value={value}>
            {sentenceCase(UserRole[value])}
          </option>
        ))}
      </SelectField>
      {role === UserRole.DEPLOYER && (
        <>
          <InputField
            label="Stacks"
            name="stacks"
            required
            hint="Names or patterns, such as: shop, preview-*"
          />
          <InputField
            label="Grants"
            name="grants"
            hint="Needed for new routes and fixed ports, such as: domain=*.example.com, port=8000-8099"
          />
        </>
      )}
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
    await api.tokens.revokeToken({ token: id });
    return `Revoked ${name}`;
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
