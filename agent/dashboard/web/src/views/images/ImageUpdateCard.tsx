import { RefreshCwIcon } from "lucide-preact";
import { api } from "@/api/client";
import { useAction, useQuery } from "@/api/hooks";
import { type ImageUpdate, ImageUpdateMode, ImageUpdateState } from "@/generated";
import { capitalize, shortenDigests, shortId } from "@/model/format";
import type { Status } from "@/state/status";
import { canManage, isAdmin } from "@/state/user";
import { Badge } from "@/ui/Badge";
import { Button } from "@/ui/Button";
import { Card } from "@/ui/Card";
import { DialogButton, FormDialog } from "@/ui/Dialog";
import { Loaded, Notice, Notices } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { showToast } from "@/ui/Toasts";
import { Message, ServiceLinks, Time } from "@/ui/text";

/** Windows open and volume operations end without a change to any service. */

const STATES: Record<ImageUpdateState, Status> = {
  [ImageUpdateState.UNSPECIFIED]: { tone: "neutral", label: "Unknown" },
  [ImageUpdateState.CURRENT]: { tone: "good", label: "Up to date" },
  [ImageUpdateState.AVAILABLE]: { tone: "neutral", label: "New image" },
  [ImageUpdateState.UPDATING]: { tone: "busy", label: "Updating" },
  [ImageUpdateState.REJECTED]: { tone: "warning", label: "Rejected" },
  [ImageUpdateState.ERROR]: { tone: "bad", label: "Check failed" },
};

const isRejected = ({ state }: ImageUpdate) => state === ImageUpdateState.REJECTED;

function details({ message, nextWindow }: ImageUpdate) {
  if (message) return <Message text={capitalize(shortenDigests(message))} />;
  return (
    nextWindow && (
      <span>
        Next window <Time value={nextWindow} />
      </span>
    )
  );
}

const columns = (all: ImageUpdate[]): Column<ImageUpdate>[] => [
  { title: "Service", cell: ({ service }) => <ServiceLinks names={[service]} /> },
  { title: "Tag", cell: ({ tag }) => <code>{tag}</code> },
  {
    title: "Mode",
    cell: ({ policy }) => (policy?.mode === ImageUpdateMode.AUTO ? "Automatic" : "Notify"),
  },
  { title: "State", cell: ({ state }) => <Badge {...STATES[state]} /> },
  { title: "Details", kind: "text", cell: details },
  {
    title: "Actions",
    kind: "actions",
    cell: (update) =>
      update.newDigest &&
      canManage(update.stack) && (
        <DialogButton dialog={<ApplyDialog update={update} all={all} />}>
          {isRejected(update) ? "Retry image" : "Update image"}
        </DialogButton>
      ),
  },
];

export function ImageUpdateCard(props: { stack: string; service: string; version: string }) {
  const { stack, service, version } = props;
  const query = useQuery((options) => api.stacks.listImageUpdates({ stack }, options), [stack], {
    version,
    live: true,
  });
  const { busy, error, run } = useAction();
  const check = async () => {
    await api.stacks.checkImageUpdates({ stack });
    showToast("The check has finished");
  };
  const actions = (stack ? canManage(stack) : isAdmin()) && (
    <Button icon={RefreshCwIcon} busy={busy} onClick={() => run(check)}>
      Check images
    </Button>
  );
  return (
    <Card title="Image updates" actions={actions}>
      <Notices tone="bad" messages={[error]} />
      <Loaded query={query}>
        {({ updates }) => (
          <Table
            rows={updates.filter((update) => !service || update.service === service)}
            columns={columns(updates)}
            rowKey={(update) => update.service}
            searchText={(update) => `${update.service} ${update.tag}`}
          />
        )}
      </Loaded>
    </Card>
  );
}

function ApplyDialog({ update, all }: { update: ImageUpdate; all: ImageUpdate[] }) {
  const { service, stack, tag, newDigest: digest } = update;
  const retry = isRejected(update);
  const names = all
    .filter(
      (candidate) =>
        candidate.stack === stack && candidate.tag === tag && candidate.newDigest === digest,
    )
    .filter((candidate) => retry || !isRejected(candidate))
    .map((candidate) => candidate.service)
    .join(", ");
  const apply = async () => {
    const { deployed } = await api.stacks.applyImageUpdate({ service, digest, retry });
    return deployed ? `Updating ${names}` : `${service} is up to date`;
  };
  return (
    <FormDialog title={`Update ${names}?`} submitLabel="Update" onSubmit={apply}>
      {retry && <Notice tone="warning">{capitalize(update.message)}</Notice>}
      <p>
        The new image of <code>{tag}</code> is <code>{shortId(digest)}</code>. If it fails, the
        previous image is restored. Changes that it makes to data are not undone.
      </p>
    </FormDialog>
  );
}
