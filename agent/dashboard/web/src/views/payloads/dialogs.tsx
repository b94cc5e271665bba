import { Code, ConnectError } from "@connectrpc/connect";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { isAdmin } from "@/state/user";
import { FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { InputField, TextField } from "@/ui/fields";
import { Loaded, Notice } from "@/ui/states";

export type PayloadType = "secret" | "config";

const encode = (text: string) => new TextEncoder().encode(text);

export function CreatePayloadDialog({ kind }: { kind: PayloadType }) {
  const submit: SubmitHandler = async (field) => {
    const request = { name: field("name"), data: encode(field("value")) };
    await (kind === "secret"
      ? api.secrets.createSecret(request)
      : api.configs.createConfig(request));
    return `Created ${request.name}`;
  };
  return (
    <FormDialog title={`Create a ${kind}`} submitLabel="Create" onSubmit={submit}>
      <InputField
        label="Name"
        name="name"
        required
        hint={isAdmin() ? undefined : "Start with the name of your stack and an underscore."}
      />
      <TextField label="Value" name="value" required />
    </FormDialog>
  );
}

async function readConfig(name: string): Promise<string> {
  const { config } = await api.configs.getConfig({ config: name });
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(config?.payload?.data);
  } catch {
    throw new ConnectError(
      "This config is not text. Change it with ctl config update.",
      Code.FailedPrecondition,
    );
  }
}

export function UpdatePayloadDialog({
  kind,
  name,
  services,
}: {
  kind: PayloadType;
  name: string;
  services: string[];
}) {
  const current = useQuery(async () => (kind === "config" ? readConfig(name) : ""), [kind, name]);
  const submit: SubmitHandler = async (field) => {
    const data = encode(field("value"));
    await (kind === "secret"
      ? api.secrets.updateSecret({ secret: name, data })
      : api.configs.updateConfig({ config: name, data }));
    return `Updated ${name}`;
  };
  return (
    <FormDialog
      title={`Update ${name}`}
      submitLabel="Update"
      wide={kind === "config"}
      disabled={current.data === undefined}
      onSubmit={submit}
    >
      <Loaded query={current}>
        {(text) => (
          <TextField label="Value" name="value" required rows={text ? 14 : 5} defaultValue={text} />
        )}
      </Loaded>
      {services.length > 0 && (
        <Notice tone="warning">
          These services restart with the new value: {services.join(", ")}
        </Notice>
      )}
    </FormDialog>
  );
}

export function RemovePayloadDialog({ kind, name }: { kind: PayloadType; name: string }) {
  const remove = async () => {
    await (kind === "secret"
      ? api.secrets.removeSecret({ secret: name })
      : api.configs.removeConfig({ config: name }));
    return `Removed ${name}`;
  };
  return (
    <FormDialog title={`Remove ${name}?`} submitLabel="Remove" destructive onSubmit={remove}>
      <p>This deletes all versions of the {kind}. Its value cannot be recovered.</p>
    </FormDialog>
  );
}
