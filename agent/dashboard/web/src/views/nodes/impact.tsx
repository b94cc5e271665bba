// The actions that take tasks off a node. Each first shows what it does to data and services.

import { navigate } from "wouter-preact/use-browser-location";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { type Node, NodeAvailability, type NodeImpact, NodeRole, NodeState } from "@/generated";
import { plural } from "@/model/format";
import { nameOf } from "@/model/objects";
import { cluster, otherActiveNodes, tasksOfNode } from "@/state/cluster";
import { isRunning, type Tone } from "@/state/status";
import { FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { Checkbox, InputField } from "@/ui/fields";
import { Loaded, Notice } from "@/ui/states";

function useImpact({ id }: Node) {
  return useQuery((options) => api.control.getNodeImpact({ node: id }, options), [id], {
    live: true,
  });
}

const namesOf = (volumes: { name: string }[]) => volumes.map(({ name }) => name);

function Affected({ tone, title, names }: { tone: Tone; title: string; names: string[] }) {
  if (names.length === 0) return null;
  return (
    <Notice tone={tone} title={title}>
      {names.join(", ")}
    </Notice>
  );
}

function TaskImpact({ node, impact }: { node: Node; impact: NodeImpact }) {
  return (
    <>
      {otherActiveNodes(node.id).length === 0 && (
        <Notice tone="bad">No other node is active, so all services stop.</Notice>
      )}
      {impact.pinnedServices.length > 0 && (
        <Notice tone="bad" title="These services cannot leave the node and will stop">
          {impact.pinnedServices.join(", ")}. If a volume holds a service here, move the volume
          first.
        </Notice>
      )}
      <Affected
        tone="bad"
        title="These tasks leave the data in their anonymous volumes behind"
        names={impact.anonymousVolumeTasks}
      />
    </>
  );
}

export function DrainDialog({ node }: { node: Node }) {
  const query = useImpact(node);
  const { pinnedServices = [], anonymousVolumeTasks = [], drainRisks = [] } = query.data ?? {};
  const drain = async () => {
    await api.control.updateNode({
      node: node.id,
      availability: NodeAvailability.DRAIN,
      acceptImpact: pinnedServices.length + anonymousVolumeTasks.length + drainRisks.length > 0,
    });
    return `Draining ${nameOf(node)}`;
  };
  return (
    <FormDialog
      title={`Drain ${nameOf(node)}?`}
      submitLabel="Drain"
      destructive
      disabled={!query.data}
      onSubmit={drain}
    >
      <p>
        This stops {plural(tasksOfNode(node.id).filter(isRunning).length, "task")} on the node and
        starts replacements on other nodes where possible. The node gets no new tasks until you
        activate it.
      </p>
      <Loaded query={query}>
        {(impact) => (
          <>
            <TaskImpact node={node} impact={impact} />
            <Affected
              tone="bad"
              title="These mirrored volumes are not ready for the drain"
              names={drainRisks}
            />
            <Affected
              tone="neutral"
              title="These mirrored volumes switch to their standby"
              names={impact.switchingVolumes}
            />
            <Affected
              tone="neutral"
              title="These mirrored volumes keep their standby on this node"
              names={[...namesOf(impact.standbyVolumes), ...impact.switchingVolumes]}
            />
          </>
        )}
      </Loaded>
    </FormDialog>
  );
}

function drainAdvice(node: Node): string {
  if (node.spec?.availability !== NodeAvailability.DRAIN)
    return "To avoid an interruption, drain it first.";
  return tasksOfNode(node.id).some(isRunning)
    ? "To avoid an interruption, wait until its tasks have left."
    : "It is drained, so no task is interrupted. Stop its agent, or force the removal.";
}

export function RemoveDialog(props: { node: Node }) {
  const node = cluster.nodes.get(props.node.id) ?? props.node;
  const name = nameOf(node);
  const query = useImpact(node);
  const isUp = node.status?.state === NodeState.READY;
  const isManager = node.spec?.role === NodeRole.MANAGER;
  const remove: SubmitHandler = async (field) => {
    if (field("name") !== name) throw new Error(`Type ${name} to remove this node.`);
    await api.control.removeNode({
      node: node.id,
      force: field("force") !== "",
      acceptImpact: true,
    });
    navigate("/nodes");
    return `Removed ${name}`;
  };
  return (
    <FormDialog
      title={`Remove ${name}?`}
      submitLabel="Remove"
      destructive
      disabled={!query.data || (isUp && isManager)}
      onSubmit={remove}
    >
      <p>
        This revokes the node's certificate and reschedules its tasks. Its logs can no longer be
        read. The data stays on the host's disk.
      </p>
      {node.edge && !otherActiveNodes(node.id).some(({ edge }) => edge) && (
        <Notice tone="bad">
          No other edge node is active, so routes and published ports go offline.
        </Notice>
      )}
      {isUp && (
        <Notice tone={isManager ? "bad" : "warning"} title="The node is still running">
          {isManager ? "A running manager cannot be removed. Demote it first." : drainAdvice(node)}
        </Notice>
      )}
      <Loaded query={query}>
        {(impact) => (
          <>
            <Affected
              tone="bad"
              title="This data becomes unreachable"
              names={namesOf(impact.volumes)}
            />
            <TaskImpact node={node} impact={impact} />
            <Affected
              tone="warning"
              title="These mirrored volumes are unprotected until they have a new standby"
              names={namesOf(impact.standbyVolumes)}
            />
            <Affected
              tone="neutral"
              title="These services have stopped containers, which stay stopped on other nodes"
              names={cluster.services.list.filter(({ counts }) => counts.stopped > 0).map(nameOf)}
            />
          </>
        )}
      </Loaded>
      <Checkbox
        label="Force the removal, even if the node may still run tasks, or is a manager or the last edge node"
        name="force"
        required={isUp || isManager}
      />
      <InputField label={`Type ${name} to confirm`} name="name" required />
    </FormDialog>
  );
}
