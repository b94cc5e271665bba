import {
  ArchiveIcon,
  ArrowRightLeftIcon,
  FolderOpenIcon,
  ShieldCheckIcon,
  Trash2Icon,
} from "lucide-preact";
import { Link } from "wouter-preact";
import {
  AlertCondition,
  type ClusterVolume,
  type VolumeOperation,
  VolumeOperationKind,
  VolumePhase,
  VolumeState,
} from "@/generated";
import { capitalize, formatBytes, sentenceCase } from "@/model/format";
import { isHostPath, nameOf, volumeUsers } from "@/model/objects";
import { latestOperation } from "@/model/volumes";
import { cluster } from "@/state/cluster";
import { protectionStatus, runningOperation, volumeStatus } from "@/state/status";
import { canManage, isAdmin } from "@/state/user";
import { Badge, Tags } from "@/ui/Badge";
import { LinkButton } from "@/ui/Button";
import { Card, Properties, Property } from "@/ui/Card";
import { DialogButton } from "@/ui/Dialog";
import { NotFound, Page } from "@/ui/Page";
import { Empty, Loading, Notice, Notices } from "@/ui/states";
import { Message, NodeLink, ServiceLinks, Time } from "@/ui/text";
import { AlertNotices } from "@/views/alerts/AlertList";
import { WindowCard } from "@/views/backups/windows";
import { OperationProgress } from "@/views/operations/Operations";
import { VolumeBackupButton } from "@/views/source/forms";
import { useBackupStatus } from "./BackupCoverage";
import {
  CopyTable,
  canManageCopy,
  filesPath,
  isStoredByShoal,
  keyOf,
  sizeColumn,
  useCopies,
} from "./copies";
import { DeleteDialog, RemoveRecordDialog, ResetDialog, recordOf } from "./deletion";
import { BackUpDialog, MoveVolumeDialog } from "./dialogs";
import { RestoreDialog, useWindowsOf } from "./RestoreDialog";
import { Snapshots } from "./Snapshots";
import { LastVerification, VerificationNotice, VerifyDialog } from "./verification";

const PHASES: Partial<Record<VolumePhase, string>> = {
  [VolumePhase.ONLINE]: "Copying data while the services run.",
  [VolumePhase.STOPPING]: "Stopping the services that use the volume.",
  [VolumePhase.OFFLINE]: "Copying data while the services are stopped.",
  [VolumePhase.COMMITTED]: "Switching to the new copy.",
};

/** Returns the stack that declares a volume. One that sets its backups comes first. */
function declaringStack({ source }: ClusterVolume): string {
  const declarations = cluster.stacks.list.flatMap((stack) =>
    (stack.spec?.volumes ?? [])
      .filter(({ name }) => name === source)
      .map(({ backup }) => ({ stack: nameOf(stack), backup })),
  );
  return (declarations.find(({ backup }) => backup) ?? declarations[0])?.stack ?? "";
}

/** Shows the volume with this ID, NAME or NAME@NODE. */
export function VolumePage({ id }: { id: string }) {
  // The router leaves reserved characters encoded.
  const text = id.replace(/%(2F|40)/gi, (code) => decodeURIComponent(code));
  const isNamed = ({ name, nodeName }: ClusterVolume) =>
    [name, `${name}@${nodeName}`].includes(text);
  const volume = cluster.volumes.get(id) ?? cluster.volumes.list.find(isNamed);
  return volume ? <VolumeDetails volume={volume} /> : <NotFound what="This volume" />;
}

function VolumeDetails({ volume }: { volume: ClusterVolume }) {
  const coverage = useBackupStatus()?.volumeCoverage[volume.id];
  const windows = useWindowsOf(volume);
  const nodes = new Set([volume, ...volume.staleCopies].map(({ nodeId }) => nodeId));
  const { copies, sizeOf } = useCopies([...nodes].filter((id) => cluster.nodes.get(id)));
  const copy = copies.find((candidate) => !candidate.stale && keyOf(candidate) === keyOf(volume));
  const stale = copies.filter(
    (candidate) => candidate.stale && recordOf(candidate)?.id === volume.id,
  );
  const isLost =
    volume.state === VolumeState.REMOVED ||
    (volume.nodeId !== "" && !cluster.nodes.get(volume.nodeId));
  const isUsed = volumeUsers(volume).length > 0;
  const stack = declaringStack(volume);
  const { policy, location, gap } = coverage ?? {};
  const operation = latestOperation(volume);
  // The compose file has no place for the settings of an anonymous volume.
  const isAnonymous = !stack && volume.anonymousMounts.length > 0;

  const actions = !runningOperation(volume) && (
    <>
      {copy && (canManage(stack) || canManageCopy(copy)) && (
        <>
          {isStoredByShoal(copy) && (
            <LinkButton icon={FolderOpenIcon} href={filesPath(copy)}>
              Files
            </LinkButton>
          )}
          <DialogButton icon={Trash2Icon} dialog={<DeleteDialog copy={copy} size={sizeOf(copy)} />}>
            Delete
          </DialogButton>
        </>
      )}
      {canManage(stack) && !isUsed && (isLost || isHostPath(volume)) && (
        <DialogButton icon={Trash2Icon} dialog={<RemoveRecordDialog volume={volume} />}>
          Delete
        </DialogButton>
      )}
      {canManage(stack) && isUsed && isLost && (
        <DialogButton dialog={<ResetDialog volume={volume} />}>Start empty</DialogButton>
      )}
      {isAdmin() && !isHostPath(volume) && !volume.storage && !volume.perNode && (
        <DialogButton icon={ArrowRightLeftIcon} dialog={<MoveVolumeDialog volume={volume} />}>
          Move
        </DialogButton>
      )}
      {isAdmin() && (volume.mirror?.standby || volume.mirror?.primaryUnreadable) && (
        <DialogButton icon={ShieldCheckIcon} dialog={<VerifyDialog volume={volume} />}>
          Verify
        </DialogButton>
      )}
      {!isAnonymous && <VolumeBackupButton volume={volume} />}
      {coverage && (policy ? canManage(stack) : isAdmin()) && (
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
      <AlertNotices id={volume.id} />
      {operation && <OperationNotice operation={operation} />}
      <BackupFailure volume={volume} />
      <Notices
        tone="warning"
        messages={[
          volume.backup?.warning,
          ...(volume.operation?.results[volume.name]?.warnings ?? []),
        ]}
      />
      {volume.mirrorStatus?.message && (
        <Notice tone={protectionStatus(volume.mirrorStatus).tone}>
          {protectionStatus(volume.mirrorStatus).label}: {volume.mirrorStatus.message}
        </Notice>
      )}
      <VerificationNotice volume={volume} />
      <Properties>
        <Property name={volume.storage?.shared ? "Backed up by" : "Node"}>
          <NodeLink id={volume.nodeId} />
        </Property>
        <Property name="Size">{sizeColumn(sizeOf).cell(volume)}</Property>
        <MirrorProperties volume={volume} />
        <Property name="Used by">
          <ServiceLinks names={volumeUsers(volume)} />
        </Property>
        <Property name="Created">
          <Time value={volume.meta?.createdAt} />
        </Property>
        <Property name="Stale copies on">
          {[...new Set([...volume.staleCopies, ...stale].map(({ nodeName }) => nodeName))].join(
            ", ",
          )}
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
        {gap && (
          <Property name="Not covered">
            <Message text={capitalize(gap)} />
          </Property>
        )}
        <Property name="Repository">{location}</Property>
        <Property name="Retention">
          <Tags
            values={Object.entries(policy?.keep ?? {}).map(([rule, count]) => `${rule}: ${count}`)}
          />
        </Property>
      </Properties>
      <WindowCard
        windows={windows}
        action={() =>
          canManage(stack) && (
            <DialogButton variant="quiet" dialog={<RestoreDialog volume={volume} />}>
              Restore to a time
            </DialogButton>
          )
        }
      />
      {canManage(stack) && (
        <Card title="Backups">
          {!coverage ? (
            <Loading />
          ) : location ? (
            <Snapshots volume={volume} />
          ) : (
            <Empty icon={ArchiveIcon} title="No backup policy">
              Backups are listed here once the <Link href="/backups">cluster's policy</Link> or{" "}
              <code>x-shoal-backup</code> covers the volume.
            </Empty>
          )}
        </Card>
      )}
      {stale.length > 0 && (
        <Card title="Stale copies">
          <CopyTable copies={stale} sizeOf={sizeOf} />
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
      <Property name="Last verification">{mirror && <LastVerification volume={volume} />}</Property>
    </>
  );
}

/** Shows why the last backup failed, unless its alert already does. */
function BackupFailure({ volume: { id, backup } }: { volume: ClusterVolume }) {
  const hasAlert = cluster.alerts.list.some(
    ({ condition, subject }) => condition === AlertCondition.BACKUP_FAILED && subject?.id === id,
  );
  if (!backup?.error || hasAlert) return null;
  return (
    <Notice tone="bad" title="Backup failed">
      {backup.error}
    </Notice>
  );
}

function OperationNotice({
  operation: { id, kind, phase, error, startedAt },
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
      <p>{error ? <Message text={error} /> : PHASES[phase]}</p>
      <OperationProgress id={id} />
    </Notice>
  );
}
