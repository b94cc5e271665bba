import { type Operation, OperationKind } from "@/generated";

/** Names an operation, such as "image update of stack shop". */
export function operationName(
  { kind, subject }: Pick<Operation, "kind" | "subject">,
  isForPreview = false,
): string {
  // A preview gets its data as a clone does.
  if (kind === OperationKind.CLONE && isForPreview) return `data copy of ${subject}`;
  const name = (kind && OperationKind[kind]) || "operation";
  return `${name.toLowerCase().replaceAll("_", " ")} of ${subject}`;
}

/** Returns whether an operation is the volume operation or the backup run with the full `id`. */
export function isOperation(operation: Pick<Operation, "id" | "volumeOperationId">, id: string) {
  return operation.volumeOperationId === id || operation.id === `backup-${id.slice(0, 12)}`;
}

/** Returns whether only an admin can start, and therefore cancel, an operation. */
export function needsAdmin({ kind, stacks }: Pick<Operation, "kind" | "stacks">): boolean {
  const adminKinds = [OperationKind.MOVE, OperationKind.CLONE, OperationKind.DRAIN];
  return stacks.length === 0 || adminKinds.includes(kind);
}
