import { type DeployStep, DeployStepKind } from "@/generated";
import { Card } from "@/ui/Card";
import { type Column, Table } from "@/ui/Table";

const ACTIONS: Record<DeployStepKind, string> = {
  [DeployStepKind.UNSPECIFIED]: "Change",
  [DeployStepKind.STORE_FILES]: "Store the files in an image",
  [DeployStepKind.FILL_VOLUME]: "Copy the files to a new volume",
  [DeployStepKind.RECORD_CHANGES]: "Record the changed files",
  [DeployStepKind.RECORD_COMMIT]: "Record the commit's files",
  [DeployStepKind.FORGET_PATH]: "Forget the deleted path",
  [DeployStepKind.DELETE_VOLUME]: "Delete the unused volume",
};

const COLUMNS: Column<DeployStep>[] = [
  { title: "Before the stack changes", cell: ({ kind }) => ACTIONS[kind] },
  { title: "Path", cell: ({ path }) => path || null },
  { title: "Volume", cell: ({ volume }) => volume || null },
];

/** Lists the writes that a deploy makes between its admission and its commit. */
export function PlanSteps({ steps }: { steps: DeployStep[] }) {
  if (steps.length === 0) return null;
  return (
    <Card>
      <Table
        rows={steps}
        columns={COLUMNS}
        rowKey={({ kind, path, volume }) => `${kind} ${volume} ${path}`}
      />
    </Card>
  );
}
