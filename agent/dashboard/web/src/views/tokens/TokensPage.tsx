import { KeyRoundIcon, PlusIcon } from "lucide-preact";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import type { ApiToken } from "@/generated";
import { Card } from "@/ui/Card";
import { DialogButton } from "@/ui/Dialog";
import { Page } from "@/ui/Page";
import { Empty, Loaded, Notices } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { ACCESS_COLUMNS, EditAccessDialog } from "@/views/team/AccessFields";
import { expiry } from "@/views/team/expiry";
import { CreateTokenDialog, RevokeTokenDialog } from "./dialogs";

/** The grants of deployers' tokens from release 0.1. */
const BROAD_GRANTS = ["domain=*", "port=1024-65535"];

function narrowingAdvice({ name, access }: ApiToken) {
  const broad = BROAD_GRANTS.filter((grant) => access?.grants.includes(grant));
  if (broad.length === 0) return undefined;
  return `Token ${name} has the broad grants ${broad.join(" and ")}. Its stacks keep their ports and host names if you narrow them with Edit.`;
}

const COLUMNS: Column<ApiToken>[] = [
  { title: "Name", cell: ({ name }) => name },
  ...ACCESS_COLUMNS,
  { title: "Created by", cell: ({ createdBy }) => createdBy },
  { title: "Expires", cell: expiry },
  {
    title: "Actions",
    kind: "actions",
    cell: (token) => (
      <>
        <DialogButton
          variant="quiet"
          dialog={
            <EditAccessDialog
              name={`token:${token.name}`}
              access={token.access}
              save={(change) => api.tokens.updateToken({ token: token.id, ...change })}
            />
          }
        >
          Edit
        </DialogButton>
        <DialogButton variant="quiet" dialog={<RevokeTokenDialog token={token} />}>
          Revoke
        </DialogButton>
      </>
    ),
  },
];

export function TokensPage() {
  const query = useQuery((options) => api.tokens.listTokens({}, options), [], { live: true });
  const actions = (
    <DialogButton variant="primary" icon={PlusIcon} dialog={<CreateTokenDialog />}>
      Create token
    </DialogButton>
  );
  const empty = (
    <Empty icon={KeyRoundIcon} title="No tokens yet">
      Create one token for each CI pipeline or script. Invite teammates on the Team page.
    </Empty>
  );
  return (
    <Page
      title="Tokens"
      description="Credentials for the API, the CLI and this dashboard."
      actions={actions}
    >
      <Notices tone="warning" messages={query.data?.tokens.map(narrowingAdvice) ?? []} />
      <Card>
        <Loaded query={query}>
          {({ tokens }) => (
            <Table
              rows={tokens}
              columns={COLUMNS}
              rowKey={({ id }) => id}
              searchText={({ name }) => name}
              empty={empty}
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}
