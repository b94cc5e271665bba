import { create, toBinary } from "@bufbuild/protobuf";
import { Code, ConnectError } from "@connectrpc/connect";
import { PlusIcon, WarehouseIcon } from "lucide-preact";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { PayloadKind, type PayloadSummary, RegistryAuthSchema } from "@/generated";
import { nameOf } from "@/model/objects";
import { registryHost } from "@/model/registry";
import { Card } from "@/ui/Card";
import { DialogButton, FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { InputField } from "@/ui/fields";
import { Page } from "@/ui/Page";
import { Empty, Loaded } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { Time } from "@/ui/text";

const kind = PayloadKind.LOGIN;

const COLUMNS: Column<PayloadSummary>[] = [
  { title: "Registry", kind: "text", cell: ({ payload }) => nameOf(payload) },
  { title: "Saved", cell: ({ payload }) => <Time value={payload?.meta?.createdAt} /> },
  {
    title: "Actions",
    kind: "actions",
    cell: ({ payload }) => (
      <>
        <DialogButton variant="quiet" dialog={<LoginDialog registry={nameOf(payload)} />}>
          Replace
        </DialogButton>
        <DialogButton variant="quiet" dialog={<RemoveDialog registry={nameOf(payload)} />}>
          Remove
        </DialogButton>
      </>
    ),
  },
];

export function RegistriesPage() {
  const query = useQuery((options) => api.control.listPayloads({ kind }, options), [], {
    live: true,
  });
  const empty = (
    <Empty icon={WarehouseIcon} title="No registry logins">
      Add a login to deploy private images.
    </Empty>
  );
  return (
    <Page
      title="Registries"
      description="The logins that all nodes use to pull images."
      actions={
        <DialogButton variant="primary" icon={PlusIcon} dialog={<LoginDialog />}>
          Add login
        </DialogButton>
      }
    >
      <Card>
        <Loaded query={query}>
          {({ payloads }) => (
            <Table
              rows={payloads}
              columns={COLUMNS}
              rowKey={({ payload }) => nameOf(payload)}
              empty={empty}
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}

const saveLogin: SubmitHandler = async (field) => {
  const name = registryHost(field("registry"));
  const registryAuth = create(RegistryAuthSchema, {
    registry: name,
    username: field("username"),
    password: field("password"),
  });
  await api.images.checkLogin({ registryAuth });
  const data = toBinary(RegistryAuthSchema, registryAuth);
  try {
    await api.control.updatePayload({ kind, payload: name, data });
  } catch (error) {
    if (ConnectError.from(error).code !== Code.NotFound) throw error;
    await api.control.createPayload({ spec: { kind, name }, data });
  }
  return `Saved the login for ${name}`;
};

function LoginDialog({ registry }: { registry?: string }) {
  return (
    <FormDialog title="Log in to a registry" submitLabel="Save" onSubmit={saveLogin}>
      <InputField
        label="Registry"
        name="registry"
        defaultValue={registry}
        readOnly={Boolean(registry)}
        hint="HOST or HOST:PORT, as in image names. This replaces the registry's current login."
        required
      />
      <InputField label="User name" name="username" required />
      <InputField
        label="Password or access token"
        name="password"
        type="password"
        autocomplete="new-password"
        hint="Root on any node can use this login, so prefer an account that can only pull."
        required
      />
    </FormDialog>
  );
}

function RemoveDialog({ registry }: { registry: string }) {
  const remove = async () => {
    await api.control.removePayload({ kind, payload: registry });
    return `Removed the login for ${registry}`;
  };
  return (
    <FormDialog
      title={`Remove the login for ${registry}?`}
      submitLabel="Remove"
      destructive
      onSubmit={remove}
    >
      <p>
        Running tasks continue. Nodes can no longer pull private images from this registry, except
        for services that were deployed with their own credentials.
      </p>
    </FormDialog>
  );
}
