// Entry points of the forms that edit a stack's compose source. Their code loads on demand.

import { CalendarClockIcon, PlusIcon } from "lucide-preact";
import type { ClusterVolume, HttpRoute } from "@/generated";
import { nameOf, volumeUsers } from "@/model/objects";
import { cluster, stackNameOf } from "@/state/cluster";
import { canDeploy, canEdit } from "@/state/user";
import { DialogButton } from "@/ui/Dialog";
import { lazy } from "@/ui/lazy";
import { lazyDialog } from "@/ui/lazyDialog";

const AddDomainDialog = lazyDialog(async () => (await import("./domainDialogs")).AddDomainDialog);
const ChangePortDialog = lazyDialog(async () => (await import("./domainDialogs")).ChangePortDialog);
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

/** Offers to change the container port of the route with exactly this URL, if the user may. */
export function ChangePortButton({ url }: { url: string }) {
  const target = URL.canParse(url) ? new URL(url) : undefined;
  const isRoute = ({ host, path, redirect }: HttpRoute) =>
    !redirect && host === target?.hostname && path === target.pathname;

  const service = cluster.services.list.find(({ spec }) => spec?.routes.some(isRoute));
  const route = service?.spec?.routes.find(isRoute);
  if (!service?.stackId || !route || !canEdit(stackNameOf(service))) return null;
  return (
    <DialogButton dialog={<ChangePortDialog service={service} route={route} />}>
      Change port
    </DialogButton>
  );
}

export function VolumeBackupButton({ volume }: { volume: ClusterVolume }) {
  const owner = cluster.stacks.list.find(({ spec }) =>
    spec?.volumes.some(
      ({ name, backup, external }) => name === volume.source && (backup || !external),
    ),
  );
  const stack = nameOf(owner) || stackNameOf(cluster.services.named(volumeUsers(volume)[0] ?? ""));
  if (!stack || !canEdit(stack) || cluster.stacks.named(stack)?.spec?.cloneOrigin) return null;
  return (
    <DialogButton icon={CalendarClockIcon} dialog={<BackupDialog volume={volume} stack={stack} />}>
      Backup settings
    </DialogButton>
  );
}
