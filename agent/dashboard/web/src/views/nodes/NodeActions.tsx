import {
  ArrowRightFromLineIcon,
  ChevronsDownIcon,
  ChevronsUpIcon,
  PlayIcon,
  TagIcon,
  Trash2Icon,
} from "lucide-preact";
import { type Node, NodeAvailability, NodeRole } from "@/generated";
import { DialogButton } from "@/ui/Dialog";
import { ActivateDialog, LabelsDialog, RoleDialog } from "./dialogs";
import { DrainDialog, RemoveDialog } from "./impact";

export function NodeActions({ node }: { node: Node }) {
  const availability = node.spec?.availability;
  const isManager = node.spec?.role === NodeRole.MANAGER;
  return (
    <>
      <DialogButton icon={TagIcon} dialog={<LabelsDialog node={node} />}>
        Edit labels
      </DialogButton>
      <DialogButton
        icon={isManager ? ChevronsDownIcon : ChevronsUpIcon}
        dialog={<RoleDialog node={node} />}
      >
        {isManager ? "Demote" : "Promote"}
      </DialogButton>
      {availability !== NodeAvailability.DRAIN && (
        <DialogButton icon={ArrowRightFromLineIcon} dialog={<DrainDialog node={node} />}>
          Drain
        </DialogButton>
      )}
      <DialogButton icon={Trash2Icon} dialog={<RemoveDialog node={node} />}>
        Remove
      </DialogButton>
      {availability !== NodeAvailability.ACTIVE && (
        <DialogButton variant="primary" icon={PlayIcon} dialog={<ActivateDialog node={node} />}>
          Activate
        </DialogButton>
      )}
    </>
  );
}
