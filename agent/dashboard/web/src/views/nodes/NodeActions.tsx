import { ArrowRightFromLineIcon, PlayIcon } from "lucide-preact";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { type Node, NodeAvailability } from "@/generated";
import { plural } from "@/model/format";
import { nameOf } from "@/model/objects";
import { otherActiveNodes, tasksOfNode } from "@/state/cluster";
import { isRunning } from "@/state/status";
import { DialogButton, FormDialog } from "@/ui/Dialog";
import { Loaded, Notice } from "@/ui/states";

export function NodeActions({ node }: { node: Node }) {
  const availability = node.spec?.availability;
  return (
    <>
      {availability !== NodeAvailability.DRAIN && (
        <DialogButton icon={ArrowRightFromLineIcon} dialog={<DrainDialog node={node} />}>
          Drain
        </DialogButton>
      )}
      {availability !== NodeAvailability.ACTIVE && (
        <DialogButton variant="primary" icon={PlayIcon} dialog={<ActivateDialog node={node} />}>
          Activate
        </DialogButton>
      )}
    </>
  );
}

function DrainDialog({ node }: { node: Node }) {
  const impact = useQuery(
    (options) => api.control.getNodeImpact({ node: node.id }, options),
    [node.id],
  );
  const { pinnedServices = [], anonymousVolumeTasks = [] } = impact.data ?? {};
  const drain = async () => {
    const acceptImpact = pinnedServices.length + anonymousVolumeTasks.length > 0;
    await api.control.updateNode({
      node: node.id,
      availability: NodeAvailability.DRAIN,
      acceptImpact,
    });
    return `Draining ${nameOf(node)}`;
  };
  return (
    <FormDialog
      title={`Drain ${nameOf(node)}?`}
      submitLabel="Drain"
      destructive
      disabled={!impact.data}
      onSubmit={drain}
    >
      <p>
        This stops {plural(tasksOfNode(node.id).filter(isRunning).length, "task")} on the node and
        starts replacements on other nodes where possible. The node gets no new tasks until you
        activate it.
      </p>
      <Loaded query={impact}>
        {() => (
          <>
            {otherActiveNodes(node.id).length === 0 && (
              <Notice tone="bad">No other node is active, so all services stop.</Notice>
            )}
            {pinnedServices.length > 0 && (
              <Notice tone="bad" title="These services cannot leave the node and will stop">
                {pinnedServices.join(", ")}. If a named volume holds a service here, move the volume
                first.
              </Notice>
            )}
            {anonymousVolumeTasks.length > 0 && (
              <Notice tone="bad" title="These tasks lose the data in their anonymous volumes">
                {anonymousVolumeTasks.join(", ")}
              </Notice>
            )}
          </>
        )}
      </Loaded>
    </FormDialog>
  );
}

function ActivateDialog({ node }: { node: Node }) {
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
