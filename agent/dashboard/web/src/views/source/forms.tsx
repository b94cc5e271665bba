// Entry points of the forms that edit a stack's compose source. Their code loads on demand.

import { CalendarClockIcon, PlusIcon } from "lucide-preact";
import type { ClusterVolume } from "@/generated";
import { nameOf, volumeUsers } from "@/model/objects";
import { cluster, stackNameOf } from "@/state/cluster";
import { canDeploy, canManage } from "@/state/user";
import { DialogButton } from "@/ui/Dialog";
import { lazy } from "@/ui/lazy";
import { lazyDialog } from "@/ui/lazyDialog";

const AddDomainDialog = lazyDialog(async () => (await import("./domainDialogs")).AddDomainDialog);
const BackupDialog = lazyDialog(async () => (await import("./BackupDialog")).BackupDialog);

export const LazyServiceForms = lazy(async () => (await import("./ServiceForms")).ServiceForms);

export function AddDomainButton() {
  return (
    canDeploy() && (
      <DialogButton variant="primary" icon={PlusIcon} dialog={<AddDomainDialog />}>
        Add domain
      </DialogButton>
    )
  );
}

export function VolumeBackupButton({ volume }: { volume: ClusterVolume }) {
  const owner = cluster.stacks.list.find(({ spec }) =>
    spec?.volumes.some(
      ({ name, backup, external }) => name === volume.source && (backup || !external),
    ),
  );
  const stack = nameOf(owner) || stackNameOf(cluster.services.named(volumeUsers(volume)[0] ?? ""));
  if (!stack || !canManage(stack) || cluster.stacks.named(stack)?.spec?.cloneOrigin) return null;
  return (
    <DialogButton icon={CalendarClockIcon} dialog={<BackupDialog volume={volume} stack={stack} />}>
      Backup settings
    </DialogButton>
  );
}
