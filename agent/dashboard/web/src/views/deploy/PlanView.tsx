import { DiffAction, type StackPlan, type TaskPlan } from "@/generated";
import { plural } from "@/model/format";
import { Card } from "@/ui/Card";
import { Notice, Notices } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { Diff } from "./Diff";
import { PlanSteps } from "./PlanSteps";

const COLUMNS: Column<TaskPlan>[] = [
  { title: "Service", cell: ({ service }) => service },
  { title: "Tasks to start", kind: "number", cell: ({ start }) => start || null },
  { title: "To restart", kind: "number", cell: ({ restart }) => restart.length || null },
  { title: "To stop", kind: "number", cell: ({ stop }) => stop.length || null },
];

function removedServices(plan: StackPlan): string[] {
  return plan.changes
    .filter(({ kind, action }) => kind === "service" && action === DiffAction.REMOVE)
    .map(({ name }) => name);
}

export function RemovalNotice({ services }: { services: string[] }) {
  if (services.length === 0) return null;
  return (
    <Notice tone="bad" title={`This removes ${services.join(", ")}`}>
      Removing a service deletes the files that it wrote outside volumes. Its volumes and host paths
      are kept.
    </Notice>
  );
}

export function PlanView({ plan }: { plan: StackPlan }) {
  const unschedulable = plan.tasks
    .filter((tasks) => tasks.unschedulable > 0)
    .map(
      (tasks) =>
        `${plural(tasks.unschedulable, "task")} of ${tasks.service} cannot be scheduled: ${tasks.unschedulableReason}`,
    );
  return (
    <>
      <RemovalNotice services={removedServices(plan)} />
      <Notices tone="bad" messages={unschedulable} />
      <Notices tone="warning" messages={plan.warnings} remedies={plan.remedies} />
      <Notices tone="neutral" messages={plan.notes} remedies={plan.remedies} />
      {plan.orphanedServices.length > 0 && (
        <Notice tone="neutral">
          These services are not in the compose file and keep running:{" "}
          {plan.orphanedServices.join(", ")}
        </Notice>
      )}
      <PlanSteps steps={plan.steps} />
      {plan.tasks.length > 0 && (
        <Card>
          <Table rows={plan.tasks} columns={COLUMNS} rowKey={({ service }) => service} />
        </Card>
      )}
      <Diff changes={plan.changes} />
    </>
  );
}
