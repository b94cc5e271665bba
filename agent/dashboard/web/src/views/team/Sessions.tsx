import { MonitorSmartphoneIcon } from "lucide-preact";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { untilFirst } from "@/api/reload";
import type { LoginSession } from "@/generated";
import { shortName } from "@/state/user";
import { Card } from "@/ui/Card";
import { DialogButton, FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { Checkbox } from "@/ui/fields";
import { Empty, Loaded, Notice } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { Time } from "@/ui/text";

const COLUMNS: Column<LoginSession>[] = [
  {
    title: "User",
    cell: ({ user }) => shortName(user) + (user.startsWith("token:") ? " (token)" : ""),
  },
  { title: "Device", cell: ({ device, current }) => device + (current ? " (this session)" : "") },
  { title: "Address", cell: ({ address }) => address },
  { title: "Logged in", cell: ({ createdAt }) => <Time value={createdAt} /> },
  { title: "Last used", cell: ({ usedAt }) => <Time value={usedAt} /> },
  { title: "Expires", cell: ({ expiresAt }) => <Time value={expiresAt} /> },
  {
    title: "Actions",
    kind: "actions",
    cell: (session) => (
      <DialogButton variant="quiet" dialog={<EndSessionDialog {...session} />}>
        End
      </DialogButton>
    ),
  },
];

function EndSessionDialog({ id, user, device, current }: LoginSession) {
  const end: SubmitHandler = async (field) => {
    await api.users.endLoginSessions(field("all") ? { user } : { id });
    return `Logged out ${shortName(user)}`;
  };
  return (
    <FormDialog title="End this session?" submitLabel="End session" destructive onSubmit={end}>
      <p>
        This logs {shortName(user)} out of {device || "this device"}, and closes its terminals and
        log streams. An invited user needs a new link to log in there again.
      </p>
      <Checkbox name="all" label={`End all sessions of ${shortName(user)}`} />
      <small>
        Select this if the device was stolen, because it may have logged in other devices.
      </small>
      {current && <Notice tone="warning">You are using this session.</Notice>}
    </FormDialog>
  );
}

/** Lists the sessions of one user, or of all users and tokens. */
export function Sessions({ user }: { user?: string }) {
  const query = useQuery((options) => api.users.listLoginSessions({ user }, options), [user], {
    live: true,
    intervalMs: ({ sessions }) => untilFirst(sessions.map(({ expiresAt }) => expiresAt)),
  });
  return (
    <Card title={user && "Your sessions"}>
      <Loaded query={query}>
        {({ sessions }) => (
          <Table
            rows={sessions}
            columns={user ? COLUMNS.slice(1) : COLUMNS}
            rowKey={({ id }) => id}
            searchText={({ user, device, address }) => `${user} ${device} ${address}`}
            empty={<Empty icon={MonitorSmartphoneIcon} title="No sessions" />}
          />
        )}
      </Loaded>
    </Card>
  );
}
