import { useState } from "preact/hooks";
import { api } from "@/api/client";
import { errorInfo } from "@/api/errors";
import { useQuery } from "@/api/hooks";
import { ErrorReason, type Node, NodeAvailability, NodeRole } from "@/generated";
import { plural } from "@/model/format";
import { nameOf } from "@/model/objects";
import { cluster, tasksOfNode } from "@/state/cluster";
import { isCurrent } from "@/state/status";
import { FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { Checkbox, TextField } from "@/ui/fields";
import { Notice } from "@/ui/states";

export function ActivateDialog({ node }: { node: Node }) {
  const activate = async () => {
    await api.control.updateNode({ node: node.id, availability: NodeAvailability.ACTIVE });
    return `Activated ${nameOf(node)}`;
  };
  return (
    <FormDialog title={`Activate ${nameOf(node)}?`} submitLabel="Activate" onSubmit={activate}>
      <p>The scheduler can place tasks on this node again.</p>
    </FormDialog>
  );
}

function parseLabel(line: string): [string, string] {
  const [name = "", ...value] = line.split("=");
  if (value.length === 0) throw new Error(`Invalid label "${line}": expected NAME=VALUE`);
  return [name.trim(), value.join("=").trim()];
}

export function LabelsDialog({ node }: { node: Node }) {
  const before = node.spec?.labels ?? {};
  const lines = Object.entries(before).map((label) => label.join("="));
  const present = new Set(
    tasksOfNode(node.id)
      .filter(isCurrent)
      .map(({ serviceId }) => serviceId),
  );
  const dependents = cluster.services.list
    .filter(({ id }) => present.has(id))
    .flatMap(({ spec }) =>
      (spec?.task?.placement?.constraints ?? [])
        .filter((rule) => rule.includes("node.labels."))
        .map((rule) => `${spec?.name}: ${rule}`),
    );
  // Sends only the changes, so that another user's concurrent edit survives.
  const save: SubmitHandler = async (field) => {
    const edited = field("labels").match(/\S.*/g) ?? [];
    const kept = new Map(edited.map(parseLabel));
    await api.control.updateNode({
      node: node.id,
      addLabels: Object.fromEntries(edited.filter((line) => !lines.includes(line)).map(parseLabel)),
      removeLabels: Object.keys(before).filter((name) => !kept.has(name)),
    });
    return `Saved the labels of ${nameOf(node)}`;
  };
  return (
    <FormDialog title={`Labels of ${nameOf(node)}`} submitLabel="Save" onSubmit={save}>
      <TextField
        label="Labels"
        name="labels"
        defaultValue={lines.toSorted().join("\n")}
        placeholder="disk=ssd"
        hint="One NAME=VALUE per line."
      />
      <p>
        Constraints such as <code>node.labels.disk==ssd</code> select nodes by label. Tasks whose
        constraints the node no longer meets are stopped here.
      </p>
      {dependents.length > 0 && (
        <Notice tone="warning" title="These services on the node depend on its labels">
          {dependents.join("\n")}
        </Notice>
      )}
    </FormDialog>
  );
}

/** Says how many failures a cluster with this many managers survives. */
export function QuorumNotice({ managers }: { managers: number }) {
  if (managers === 0) return <Notice tone="bad">Promote another node first.</Notice>;
  const tolerated = Math.floor((managers - 1) / 2);
  const isEven = managers % 2 === 0;
  return (
    <Notice
      tone={isEven ? "warning" : "neutral"}
      title={`The cluster will have ${plural(managers, "manager")}`}
    >
      {tolerated > 0
        ? `It tolerates the loss of ${tolerated}.`
        : "While a manager is down, nothing can be deployed or rescheduled."}
      {isEven && " An even number tolerates no more failures than one manager fewer."}
    </Notice>
  );
}

export function managerCount(): number {
  return cluster.nodes.list.filter(({ spec }) => spec?.role === NodeRole.MANAGER).length;
}

export function RoleDialog({ node }: { node: Node }) {
  const demotes = node.spec?.role === NodeRole.MANAGER;
  const verb = demotes ? "Demote" : "Promote";
  const [managers] = useState(managerCount() + (demotes ? -1 : 1));
  const [isAtRisk, setAtRisk] = useState(false);
  const info = useQuery((options) => api.control.getInfo({}, options), []);
  const change: SubmitHandler = async (field) => {
    const role = demotes ? NodeRole.WORKER : NodeRole.MANAGER;
    try {
      await api.control.updateNode({ node: node.id, role, acceptImpact: field("accept") !== "" });
    } catch (error) {
      setAtRisk(errorInfo(error)?.reason === ErrorReason.DATA_AT_RISK);
      throw error;
    }
    return `${verb}d ${nameOf(node)}`;
  };
  return (
    <FormDialog
      title={`${verb} ${nameOf(node)}?`}
      submitLabel={verb}
      destructive={demotes}
      disabled={managers === 0}
      onSubmit={change}
    >
      <p>
        {demotes
          ? "The node becomes a worker. Tasks that require a manager leave it."
          : "The node becomes a manager. It receives all secrets, and root on its host controls the cluster."}
      </p>
      <QuorumNotice managers={managers} />
      {demotes && managers > 0 && info.data?.nodeId === node.id && (
        <Notice tone="warning" title="This manager serves your dashboard">
          Unless you use the cluster's domain, you must then connect to another manager.
        </Notice>
      )}
      {isAtRisk && <Checkbox label="Demote the node despite this risk" name="accept" required />}
    </FormDialog>
  );
}
