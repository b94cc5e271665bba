import { api, onNode } from "@/api/client";
import { useQuery } from "@/api/hooks";
import type { Operation } from "@/generated";
import { capitalize, formatBytes } from "@/model/format";
import { isOperation, needsAdmin, operationName } from "@/model/operations";
import { isPreview } from "@/state/cluster";
import { canManage, isAdmin, shortName } from "@/state/user";
import { Card } from "@/ui/Card";
import { DialogButton, FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { ResultDialog } from "@/ui/ResultDialog";
import { Notice, Notices } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { Time } from "@/ui/text";

/** `Watch` does not deliver operations, because the leader keeps waiting requests in memory. */
const POLL_INTERVAL_MS = 3000;

const describe = (operation: Operation) =>
  operationName(operation, operation.stacks.some(isPreview));

const COLUMNS: Column<Operation>[] = [
  { title: "Operation", kind: "text", cell: (operation) => capitalize(describe(operation)) },
  { title: "Author", cell: ({ author }) => shortName(author) },
  { title: "Started", cell: ({ startedAt }) => <Time value={startedAt} /> },
  {
    title: "Progress",
    kind: "text",
    cell: (operation) => <Progress operation={operation} />,
    sortKey: ({ progress }) => progress,
  },
  { title: "Waiting for", kind: "text", cell: ({ waitingFor }) => capitalize(waitingFor) },
  {
    title: "Actions",
    kind: "actions",
    cell: (operation) =>
      canCancel(operation) && (
        <DialogButton dialog={<CancelDialog operation={operation} />}>Cancel</DialogButton>
      ),
  },
];

function useOperations(stack: string) {
  return useQuery(
    (options) => api.stacks.listOperations({ stack }, options),
    [stack],
    // A request that waits for an operation is only in the leader's memory.
    { live: true, intervalMs: ({ operations }) => (operations[0] ? POLL_INTERVAL_MS : undefined) },
  );
}

/** Lists the running and waiting operations of a stack or of the cluster, if there are any. */
export function Operations({ stack = "" }: { stack?: string }) {
  const { data, error } = useOperations(stack);
  if (!data?.operations.length) return null;

  return (
    <Card title="Operations">
      {error && (
        <Notice tone="warning" title="This data may be outdated">
          {error}
        </Notice>
      )}
      <Table rows={data.operations} columns={COLUMNS} rowKey={({ id }) => id} />
    </Card>
  );
}

/** Shows the progress of a volume operation or a backup run, and offers to cancel it. */
export function OperationProgress({ id }: { id: string }) {
  const operation = useOperations("").data?.operations.find((listed) => isOperation(listed, id));
  if (!operation) return null;
  return (
    <div class="row">
      <Progress operation={operation} />
      {operation.waitingFor && <span>Waiting for {operation.waitingFor}</span>}
      {canCancel(operation) && (
        <DialogButton dialog={<CancelDialog operation={operation} />}>
          Cancel operation
        </DialogButton>
      )}
    </div>
  );
}

function canCancel(operation: Operation): boolean {
  if (!operation.cancelable) return false;
  return needsAdmin(operation) ? isAdmin() : operation.stacks.every(canManage);
}

function Progress({ operation }: { operation: Operation }) {
  const { progress, volumeOperationId, nodeId } = operation;
  return (
    <span>
      {capitalize(progress)}
      {volumeOperationId && nodeId && (
        <TransferredBytes operationId={volumeOperationId} node={nodeId} />
      )}
    </span>
  );
}

function TransferredBytes({ operationId, node }: { operationId: string; node: string }) {
  const { data, error } = useQuery(
    (options) => api.volumes.getVolumeProgress({ operationId }, { ...options, ...onNode(node) }),
    [operationId, node],
    { intervalMs: POLL_INTERVAL_MS },
  );
  return data?.bytes && !error ? ` (${formatBytes(data.bytes)})` : null;
}

function CancelDialog({ operation }: { operation: Operation }) {
  const name = describe(operation);
  const cancel: SubmitHandler = async () => {
    const { notes } = await api.stacks.cancelOperation({ id: operation.id });
    const title = `Canceled the ${name}`;
    if (notes.length === 0) return title;

    return (
      <ResultDialog title={title}>
        <Notices tone="neutral" messages={notes} />
      </ResultDialog>
    );
  };

  return (
    <FormDialog
      title={`Cancel the ${name}?`}
      submitLabel="Cancel operation"
      dismissLabel="Keep it"
      destructive
      onSubmit={cancel}
    >
      <p>
        A canceled deploy is not rolled back, and a canceled migration can leave data partly
        migrated. A request that is still waiting has changed nothing.
      </p>
    </FormDialog>
  );
}
