import { timestampMs } from "@bufbuild/protobuf/wkt";
import { KeyRoundIcon, PlusIcon } from "lucide-preact";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { type ApiToken, UserRole } from "@/generated";
import { sentenceCase } from "@/model/format";
import { now } from "@/state/page";
import { Badge, Tags } from "@/ui/Badge";
import { Card } from "@/ui/Card";
import { DialogButton } from "@/ui/Dialog";
import { Page } from "@/ui/Page";
import { Empty, Loaded } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { Time } from "@/ui/text";
import { CreateTokenDialog, RevokeTokenDialog } from "./dialogs";

const POLL_INTERVAL_MS = 5000;

function expiry({ expiresAt }: ApiToken) {
  if (!expiresAt) return "Never";
  return timestampMs(expiresAt) < now.value ? (
    <Badge tone="neutral" label="Expired" />
  ) : (
    <Time value={expiresAt} />
  );
}

const COLUMNS: Column<ApiToken>[] = [
  { title: "Name", cell: ({ name }) => name },
  { title: "Role", cell: ({ access }) => access && sentenceCase(UserRole[access.role]) },
  { title: "Stacks", cell: ({ access }) => <Tags values={access?.stacks ?? []} /> },
  { title: "Grants", cell: ({ access }) => <Tags values={access?.grants ?? []} /> },
  { title: "Created by", cell: ({ createdBy }) => createdBy },
  { title: "Expires", cell: expiry },
  {
    title: "Actions",
    kind: "actions",
    cell: (token) => (
      <DialogButton variant="quiet" dialog={<RevokeTokenDialog token={token} />}>
        Revoke
      </DialogButton>
    ),
  },
];

export function TokensPage() {
  const query = useQuery((options) => api.tokens.listTokens({}, options), [], {
    intervalMs: POLL_INTERVAL_MS,
  });
  const actions = (
    <DialogButton variant="primary" icon={PlusIcon} dialog={<CreateTokenDialog />}>
      Create token
    </DialogButton>
  );
  const empty = (
    <Empty icon={KeyRoundIcon} title="No tokens yet">
      Create one token for each person or CI pipeline.
    </Empty>
  );
  return (
    <Page
      title="Tokens"
      description="Credentials for the API, the CLI and this dashboard."
      actions={actions}
    >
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
