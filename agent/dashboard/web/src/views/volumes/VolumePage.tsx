import { ArchiveIcon, ArrowRightLeftIcon } from "lucide-preact";
import {
  type BackupPolicy,
  type ClusterVolume,
  type VolumeOperation,
  VolumeOperationKind,
  VolumePhase,
} from "@/generated";
import { formatBytes, sentenceCase } from "@/model/format";
import { isHostPath, nameOf, volumeUsers } from "@/model/objects";
import { cluster } from "@/state/cluster";
import { protectionStatus, runningOperation, volumeStatus } from "@/state/status";
import { canManage, isAdmin } from "@/state/user";
import { Badge, Tags } from "@/ui/Badge";
import { Card, Properties, Property } from "@/ui/Card";
import { DialogButton } from "@/ui/Dialog";
import { NotFound, Page } from "@/ui/Page";
import { Empty, Notice, Notices } from "@/ui/states";
import { NodeLink, ServiceLinks, Time } from "@/ui/text";
import { AlertNotices } from "@/views/alerts/AlertList";
import { VolumeBackupButton } from "@/views/source/forms";
import { gapOf, useBackupCoverage } from "./BackupCoverage";
import { BackUpDialog, MoveVolumeDialog } from "./dialogs";
import { Snapshots } from "./Snapshots";

const PHASES: Partial<Record<VolumePhase, string>> = {
  [VolumePhase.ONLINE]: "Copying data while the services run.",
  [VolumePhase.STOPPING]: "Stopping the services that use the volume.",
  [VolumePhase.OFFLINE]: "Copying data while the services are stopped.",
  [VolumePhase.COMMITTED]: "Switching to the new copy.",
};

/** Returns the stack that declares a volume, and the volume's backup policy. */
function declarationOf({ source }: ClusterVolume): { stack: string; policy?: BackupPolicy } {
  const declarations = cluster.stacks.list.flatMap((stack) =>
    (stack.spec?.volumes ?? [])
      .filter(({ name }) => name === source)
      .map(({ backup }) => ({ stack: nameOf(stack), policy: backup })),
  );
  return declarations.find(({ policy }) => policy) ?? declarations[0] ?? { stack: "" };
}

/** Fills the keys that a volume's own policy omits, as the managers do. */
function effectivePolicy(own?: BackupPolicy, base?: BackupPolicy): BackupPolicy | undefined {
  if (!own) return base;
  const repository = own.repository ?? base?.repository;
  if (own.disabled || !repository) return undefined;
  return {
    ...own,
    repository,
    schedule: own.schedule || (base?.schedule ?? ""),
    keep: own.repository || Object.keys(own.keep).length > 0 ? own.keep : (base?.keep ?? {}),
  };
}

export function VolumePage({ id }: { id: string }) {
  const coverage = useBackupCoverage();
  const volume = cluster.volumes.get(id);
  if (!volume) return <NotFound what="This volume" />;
  const { stack, policy: own } = declarationOf(volume);
  const gap = gapOf(volume, coverage);
  const isClone = cluster.stacks.list.some(({ spec }) => spec?.name === stack && spec.cloneOrigin);
  const policy = isClone || (gap && !own) ? undefined : effectivePolicy(own, coverage?.policy);
  const repository = policy?.repository ?? volume.backup?.manualRepositories[0];

  const actions = !runningOperation(volume) && (
    <>
      {isAdmin() && !isHostPath(volume) && !volume.storage && !volume.perNode && (
        <DialogButton icon={ArrowRightLeftIcon} dialog={<MoveVolumeDialog volume={volume} />}>
          Move
        </DialogButton>
      )}
      <VolumeBackupButton volume={volume} />
      {(policy ? canManage(stack) : isAdmin()) && (
        <DialogButton
          variant="primary"
          icon={ArchiveIcon}
          dialog={<BackUpDialog volume={volume} policy={policy} />}
        >
          Back up
        </DialogButton>
      )}
    </>
  );
  return (
    <Page
      title={volume.name}
      parent={{ label: "Volumes", href: "/volumes" }}
      status={volumeStatus(volume)}
      actions={actions}
    >
      <AlertNotices id={id} />
      {volume.operation && <OperationNotice operation={volume.operation} />}
      <Notices tone="warning" messages={[volume.backup?.warning]} />
      {volume.mirrorStatus?.message && (
        <Notice tone={protectionStatus(volume.mirrorStatus).tone}>
          {protectionStatus(volume.mirrorStatus).label}: {volume.mirrorStatus.message}
        </Notice>
      )}
      <Properties>
        <Property name={volume.storage?.shared ? "Backed up by" : "Node"}>
          <NodeLink id={volume.nodeId} />
        </Property>
        <MirrorProperties volume={volume} />
        <Property name="Used by">
          <ServiceLinks names={volumeUsers(volume)} />
        </Property>
        <Property name="Created">
          <Time value={volume.meta?.createdAt} />
        </Property>
        <Property name="Stale copies on">
          {volume.staleCopies.map(({ nodeName }) => nodeName).join(", ")}
        </Property>
        <Property name="Last backup">
          <Time value={volume.backup?.succeededAt} />
        </Property>
        <Property name="Last check">
          <Time value={volume.backup?.check?.checkedAt} />
        </Property>
        <Property name="Backup schedule">
          {policy?.schedule && <code>{policy.schedule}</code>}
        </Property>
        {gap && <Property name="Not covered">{gap}</Property>}
        <Property name="Repository">{repository?.location}</Property>
        <Property name="Retention">
          <Tags
            values={Object.entries(policy?.keep ?? {}).map(([rule, count]) => `${rule}: ${count}`)}
          />
        </Property>
      </Properties>
      {canManage(stack) && (
        <Card title="Backups">
          {repository ? (
            <Snapshots volume={volume} />
          ) : (
            <Empty icon={ArchiveIcon} title="No backup policy">
              Backups are listed here once <code>ctl backup policy set</code> or{" "}
              <code>x-shoal-backup</code> covers the volume.
            </Empty>
          )}
        </Card>
      )}
    </Page>
  );
}

function MirrorProperties({ volume }: { volume: ClusterVolume }) {
  const { mirror, mirrorBytes, mirrorStatus } = volume;
  if (!mirrorStatus) return null;
  return (
    <>
      <Property name="Mirror">
        <Badge {...protectionStatus(mirrorStatus)} />
      </Property>
      <Property name="Standby">
        {mirror?.standby && <NodeLink id={mirror.standby.nodeId} />}
      </Property>
      <Property name="Mirror size">{formatBytes(mirror?.sizeBytes ?? mirrorBytes)}</Property>
    </>
  );
}

function OperationNotice({
  operation: { kind, phase, error, startedAt },
}: {
  operation: VolumeOperation;
}) {
  const name = sentenceCase(VolumeOperationKind[kind]);
  if (phase === VolumePhase.FAILED)
    return (
      <Notice tone="bad" title={`${name} failed`}>
        {error}
      </Notice>
    );
  if (phase === VolumePhase.SUCCEEDED)
    return (
      <Notice tone="good">
        {name} succeeded. It started <Time value={startedAt} />.
      </Notice>
    );
  return (
    <Notice tone="busy" title={`${name} in progress`}>
      {error || PHASES[phase]}
    </Notice>
  );
}
