import { api } from "@/api/client";
import { isAdmin } from "@/state/user";
import { FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { InputField, TextField } from "@/ui/fields";
import { Notice } from "@/ui/states";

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

export function ReplaceSecretDialog({ name, services }: { name: string; services: string[] }) {
  const submit: SubmitHandler = async (field) => {
    await api.secrets.updateSecret({ secret: name, data: encode(field("value")) });
    return `Updated ${name}`;
  };
  return (
    <FormDialog title={`Update ${name}`} submitLabel="Update" onSubmit={submit}>
      <TextField label="Value" name="value" required rows={5} />
      <RestartNotice services={services} />
    </FormDialog>
  );
}

export function RestartNotice({ services }: { services: string[] }) {
  if (services.length === 0) return null;
  return (
    <Notice tone="warning">These services restart with the new value: {services.join(", ")}</Notice>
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
