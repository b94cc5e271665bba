import { Undo2Icon } from "lucide-preact";
import { Link } from "wouter-preact";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import type { Stack, StackRevisionSummary } from "@/generated";
import { nameOf } from "@/model/objects";
import { paths } from "@/model/paths";
import { canManage } from "@/state/user";
import { Badge } from "@/ui/Badge";
import { Card } from "@/ui/Card";
import { DialogButton } from "@/ui/Dialog";
import { useUrlState } from "@/ui/fields";
import { Loaded } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { Time } from "@/ui/text";
import { Diff } from "@/views/deploy/Diff";
import { Commit } from "@/views/git/summary";
import { RollbackStackDialog } from "./dialogs";

export function Revisions({ stack }: { stack: Stack }) {
  const name = nameOf(stack);
  const [selected] = useUrlState("revision", String(stack.revision));
  const query = useQuery(
    (options) => api.stacks.listStackRevisions({ stack: name }, options),
    [name],
    { version: stack.revision },
  );
  const columns: Column<StackRevisionSummary>[] = [
    {
      title: "Revision",
      cell: ({ number, current }) => (
        <span class="row">
          {canManage(name) ? <Link href={`?revision=${number}`}>#{number}</Link> : `#${number}`}
          {current && <Badge tone="busy" label="Current" />}
        </span>
      ),
    },
    {
      title: "Changes",
      kind: "text",
      cell: ({ description, origin, commit }) => (
        <>
          {description}
          <small>
            {origin} <Commit commit={commit} />
          </small>
        </>
      ),
    },
    { title: "User", cell: ({ author }) => author?.user },
    { title: "Time", cell: ({ createdAt }) => <Time value={createdAt} /> },
    {
      title: "Actions",
      kind: "actions",
      cell: ({ number, current }) =>
        canManage(name) &&
        !current && (
          <DialogButton
            variant="quiet"
            icon={Undo2Icon}
            dialog={<RollbackStackDialog stack={name} revision={number} />}
          >
            Restore
          </DialogButton>
        ),
    },
  ];
  return (
    <>
      <Card>
        <Loaded query={query}>
          {({ revisions }) => (
            <Table rows={revisions} columns={columns} rowKey={({ number }) => String(number)} />
          )}
        </Loaded>
      </Card>
      {canManage(name) && <RevisionChanges stack={name} revision={selected} />}
    </>
  );
}

function RevisionChanges({ stack, revision }: { stack: string; revision: string }) {
  const query = useQuery(
    (options) =>
      api.stacks.getStackRevision({ stack, revision: BigInt(revision), reveal: true }, options),
    [stack, revision],
  );
  return (
    <Card
      title={`Changes in revision ${revision}`}
      padded
      actions={<Link href={`${paths.stack(stack)}/source?revision=${revision}`}>View source</Link>}
    >
      <Loaded query={query}>{({ changes }) => <Diff changes={changes} />}</Loaded>
    </Card>
  );
}
