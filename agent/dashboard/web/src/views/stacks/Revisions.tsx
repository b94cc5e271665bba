import { Undo2Icon } from "lucide-preact";
import { Link } from "wouter-preact";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import type { Stack } from "@/generated";
import { type HistoryRow, historyRows } from "@/model/history";
import { nameOf } from "@/model/objects";
import { paths } from "@/model/paths";
import { canEdit, canManage } from "@/state/user";
import { Badge } from "@/ui/Badge";
import { Card } from "@/ui/Card";
import { DialogButton } from "@/ui/Dialog";
import { useUrlState } from "@/ui/fields";
import { lazy } from "@/ui/lazy";
import { Loaded } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { Time } from "@/ui/text";
import { Diff } from "@/views/deploy/Diff";
import { Commit } from "@/views/git/summary";
import { RollbackStackDialog } from "./dialogs";
import { ResultBadge } from "./markers";

const SourceChange = lazy(async () => (await import("@/views/source/Patch")).SourceChange);

export function Revisions({ stack }: { stack: Stack }) {
  const name = nameOf(stack);
  const [selected] = useUrlState("revision", String(stack.revision));
  const query = useQuery(
    (options) => api.stacks.listStackRevisions({ stack: name }, options),
    [name],
    { version: stack.meta?.version },
  );
  const columns: Column<HistoryRow>[] = [
    {
      title: "Revision",
      cell: ({ number, kind, result }) =>
        kind !== "manual" && (
          <span class="row">
            {kind !== "expired" ? (
              <Link href={`?revision=${number}`}>#{number}</Link>
            ) : (
              `#${number}`
            )}
            {kind === "current" && <Badge tone="busy" label="Current" />}
            <ResultBadge result={result} />
          </span>
        ),
      sortKey: ({ number }) => Number(number),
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
    { title: "User", cell: ({ user }) => user },
    { title: "Time", cell: ({ time }) => <Time value={time} /> },
    {
      title: "Actions",
      kind: "actions",
      cell: ({ number, kind }) =>
        canEdit(name) &&
        kind === "retained" && (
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
          {(listed) => (
            <Table rows={historyRows(listed)} columns={columns} rowKey={({ key }) => key} />
          )}
        </Loaded>
      </Card>
      <RevisionChanges stack={name} revision={selected} />
    </>
  );
}

function RevisionChanges({ stack, revision }: { stack: string; revision: string }) {
  const isManaged = canManage(stack);
  const query = useQuery(
    (options) =>
      api.stacks.getStackRevision(
        { stack, revision: BigInt(revision), reveal: isManaged },
        options,
      ),
    [stack, revision],
  );
  const { project, comparedTo } = query.data ?? {};
  const earlier = useQuery(
    async (options) =>
      project && comparedTo
        ? api.stacks.getStackRevision({ stack, revision: comparedTo }, options)
        : undefined,
    [stack, comparedTo],
  ).data?.project;
  return (
    <Card
      title={`Changes in revision ${revision}`}
      padded
      actions={
        isManaged && (
          <Link href={`${paths.stack(stack)}/source?revision=${revision}`}>View source</Link>
        )
      }
    >
      <Loaded query={query}>
        {({ revision, manualChanges, changes }) => (
          <>
            {revision?.commit && (
              <p>
                <Commit commit={revision.commit} />
              </p>
            )}
            {manualChanges.map(({ user, description, time }, index) => (
              <p key={index}>
                {user} {description}, <Time value={time} exact />
              </p>
            ))}
            <Diff changes={changes} />
            {earlier && project && <SourceChange from={earlier} to={project} />}
          </>
        )}
      </Loaded>
    </Card>
  );
}
