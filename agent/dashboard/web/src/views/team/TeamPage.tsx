import { UserPlusIcon, UsersIcon } from "lucide-preact";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { untilFirst } from "@/api/reload";
import { LoginMethod, type UserAccount } from "@/generated";
import { plural } from "@/model/format";
import { Badge } from "@/ui/Badge";
import { Card } from "@/ui/Card";
import { DialogButton } from "@/ui/Dialog";
import { Page } from "@/ui/Page";
import { Empty, Loaded } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { Tabs } from "@/ui/Tabs";
import { ACCESS_COLUMNS, EditAccessDialog } from "./AccessFields";
import { ExpiryDialog, InviteDialog, NewLinkDialog, RemoveUserDialog } from "./dialogs";
import { expiry } from "./expiry";
import { Sessions } from "./Sessions";
import { SingleSignOn } from "./SingleSignOn";

function status({ sessions, linkExpiresAt }: UserAccount) {
  if (sessions) return <Badge tone="good" label={plural(sessions, "session")} />;
  if (linkExpiresAt) return <Badge tone="warning" label="Link not used yet" />;
  return <Badge tone="neutral" label="Logged out" />;
}

function actions(account: UserAccount) {
  const { name, access, method } = account;
  const edit = (
    <EditAccessDialog
      name={`user:${name}`}
      access={access}
      save={(change) => api.users.updateUser({ name, ...change })}
    />
  );
  return (
    <div class="button-grid">
      {method === LoginMethod.INVITATION && (
        <>
          <DialogButton variant="quiet" dialog={edit}>
            Edit
          </DialogButton>
          <DialogButton variant="quiet" dialog={<ExpiryDialog account={account} />}>
            Expiry
          </DialogButton>
          <DialogButton variant="quiet" dialog={<NewLinkDialog name={name} />}>
            New link
          </DialogButton>
        </>
      )}
      <DialogButton variant="quiet" dialog={<RemoveUserDialog account={account} />}>
        Remove
      </DialogButton>
    </div>
  );
}

const COLUMNS: Column<UserAccount>[] = [
  {
    title: "Name",
    cell: ({ name, method }) => (method === LoginMethod.OIDC ? `${name} (SSO)` : name),
  },
  ...ACCESS_COLUMNS,
  { title: "Status", cell: status },
  { title: "Expires", cell: expiry },
  { title: "Actions", kind: "actions", cell: actions },
];

function Users() {
  const query = useQuery((options) => api.users.listUsers({}, options), [], {
    live: true,
    intervalMs: ({ users }) => untilFirst(users.map(({ linkExpiresAt }) => linkExpiresAt)),
  });
  const empty = (
    <Empty icon={UsersIcon} title="No users yet">
      Invite a teammate with a link, or connect your login provider under SSO.
    </Empty>
  );
  return (
    <Card>
      <Loaded query={query}>
        {({ users }) => (
          <Table
            rows={users}
            columns={COLUMNS}
            rowKey={({ name }) => name}
            searchText={({ name }) => name}
            empty={empty}
          />
        )}
      </Loaded>
    </Card>
  );
}

export function TeamPage({ tab }: { tab?: string }) {
  const invite = (
    <DialogButton variant="primary" icon={UserPlusIcon} dialog={<InviteDialog />}>
      Invite
    </DialogButton>
  );
  return (
    <Page title="Team" description="Who can log in, and what they may do." actions={invite}>
      <Tabs
        base="/team"
        selected={tab}
        tabs={{ Users: <Users />, Sessions: <Sessions />, SSO: <SingleSignOn /> }}
      />
    </Page>
  );
}
