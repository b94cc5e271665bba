import { ArchiveIcon } from "lucide-preact";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import type { BackupCoverage, BackupSummary, RestoreWindow } from "@/generated";
import { formatBytes, plural, shortId } from "@/model/format";
import { nameOf } from "@/model/objects";
import { cluster } from "@/state/cluster";
import { canManage, isAdmin } from "@/state/user";
import { Badge } from "@/ui/Badge";
import { Card, Properties, Property } from "@/ui/Card";
import { DialogButton } from "@/ui/Dialog";
import { Select, useUrlState } from "@/ui/fields";
import { Page } from "@/ui/Page";
import { Empty, Loaded } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { Time } from "@/ui/text";
import { BackupGaps } from "@/views/volumes/BackupCoverage";
import { BucketProtectionText } from "./bucket";
import { DoubtBadge } from "./DoubtBadge";
import { formatRetention, PolicyDialog, RemovePolicyDialog, ShowKeyDialog } from "./policy";
import { RunNotices } from "./RunNotices";
import { BackUpNowDialog, RestoreStackDialog } from "./runs";
import { useRestoreWindows, WindowCard } from "./windows";

export function BackupsPage() {
  const query = useQuery((options) => api.backupPolicies.getBackupPolicy({}, options), [], {
    live: true,
  });
  const policy = query.data?.coverage?.policy;
  const actions = isAdmin() && query.data && (
    <>
      {policy && <DialogButton dialog={<RemovePolicyDialog />}>Remove policy</DialogButton>}
      {policy && <DialogButton dialog={<ShowKeyDialog />}>Show key</DialogButton>}
      <DialogButton variant="primary" dialog={<PolicyDialog policy={policy} />}>
        {policy ? "Edit policy" : "Set policy"}
      </DialogButton>
    </>
  );
  return (
    <Page
      title="Backups"
      description="Encrypted copies of the cluster state, local images and volumes."
      actions={actions}
    >
      <Loaded query={query}>
        {({ coverage }) => coverage && <Coverage coverage={coverage} />}
      </Loaded>
    </Page>
  );
}

function Coverage({ coverage }: { coverage: BackupCoverage }) {
  const { policy, covered, pending, backedUpAt, accessKeyId, location } = coverage;
  if (!policy) {
    return (
      <>
        <Card>
          <Empty icon={ArchiveIcon} title="No backup policy">
            With a policy, the cluster backs up every stack on a schedule.
            {location && ` The earlier backups in ${location} can still be restored.`}
          </Empty>
        </Card>
        <RunNotices runs={coverage.runs} />
        <Windows />
        {location && <History coverage={coverage} />}
      </>
    );
  }
  return (
    <>
      <RunNotices runs={coverage.runs} />
      <Properties>
        <Property name="Repository">{policy.repository?.location}</Property>
        {policy.repository?.location.startsWith("s3:") && (
          <Property name="Bucket">
            <BucketProtectionText location={policy.repository.location} keyId={accessKeyId} />
          </Property>
        )}
        {accessKeyId && <Property name="S3 key ID">{accessKeyId}</Property>}
        <Property name="Schedule">
          <code>{policy.schedule}</code> ({policy.timeZone || "UTC"})
        </Property>
        <Property name="Backups to keep">{formatRetention(policy)}</Property>
        <Property name="Last complete backup">
          <Time value={backedUpAt} />
        </Property>
        <Property name="Covered">
          Cluster state, local images and {plural(covered, "volume")}
          {pending > 0 && `; ${plural(pending, "volume")} without a backup yet`}
        </Property>
      </Properties>
      <BackupGaps coverage={coverage} />
      <Windows />
      <History coverage={coverage} />
    </>
  );
}

function Windows() {
  const restore = ({ stack }: RestoreWindow) =>
    canManage(stack) && (
      <DialogButton variant="quiet" dialog={<RestoreStackDialog stacks={[stack]} />}>
        Restore to a time
      </DialogButton>
    );
  return <WindowCard windows={useRestoreWindows()} action={restore} />;
}

function columnsOf(selected: string): Column<BackupSummary>[] {
  const isIncomplete = ({ incomplete, incompleteStacks }: BackupSummary) =>
    selected ? incompleteStacks.includes(selected) : incomplete;
  return [
    { title: "Backup", cell: ({ id }) => <code>{shortId(id)}</code> },
    { title: "Created", cell: ({ createdAt }) => <Time value={createdAt} /> },
    {
      title: "Scope",
      kind: "text",
      cell: ({ stack, foreign }) =>
        (stack || "Cluster") + (foreign ? " (from another cluster)" : ""),
    },
    {
      title: "Status",
      cell: (backup) => {
        if (backup.doubt) return <DoubtBadge doubt={backup.doubt} />;
        if (!isIncomplete(backup)) return <Badge tone="good" label="Complete" />;
        return (
          <>
            <Badge tone="warning" label="Incomplete" /> {Object.values(backup.reasons).join("; ")}
          </>
        );
      },
    },
    {
      title: "Size",
      kind: "number",
      cell: ({ sizeBytes }) => sizeBytes > 0 && formatBytes(sizeBytes),
      sortKey: ({ sizeBytes }) => Number(sizeBytes),
    },
    {
      title: "Actions",
      kind: "actions",
      cell: ({ id, stacks }) =>
        stacks.length > 0 && (
          <DialogButton
            variant="quiet"
            dialog={<RestoreStackDialog backup={id} stacks={selected ? [selected] : stacks} />}
          >
            Restore
          </DialogButton>
        ),
    },
  ];
}

function History({ coverage }: { coverage: BackupCoverage }) {
  const stacks = cluster.stacks.list.map(nameOf).filter(canManage);
  const [stack, setStack] = useUrlState("stack", isAdmin() ? "" : stacks[0]);
  if (!canManage(stack)) return null;
  // Each listing reads the repository, so it is repeated only when a run begins or ends. A run that
  // falls between two loads of the coverage still changes a volume or the last backup.
  const ended = coverage.runs.filter(({ endedAt }) => endedAt).map(({ id }) => id);
  const running = coverage.runs.length - ended.length;
  const snapshots = cluster.volumes.list.map(({ backup }) => backup?.snapshotId);
  const settled = running > 0 ? running : snapshots;
  const version = [coverage.location, coverage.backedUpAt?.seconds, ended, settled].join();
  const actions = (
    <div class="row">
      <Select label="Backups of" value={stack} onChange={setStack}>
        {isAdmin() && <option value="">All stacks</option>}
        {[...new Set([...stacks, stack])].map((name) => name && <option key={name}>{name}</option>)}
      </Select>
      {coverage.policy && (
        <DialogButton icon={ArchiveIcon} dialog={<BackUpNowDialog stack={stack} />}>
          Back up now
        </DialogButton>
      )}
    </div>
  );
  return (
    <Card title="History" actions={actions}>
      <BackupTable stack={stack} version={version} />
    </Card>
  );
}

function BackupTable({ stack, version }: { stack: string; version: unknown }) {
  const query = useQuery((options) => api.backupRuns.listBackups({ stack }, options), [stack], {
    version,
  });
  return (
    <Loaded query={query}>
      {({ backups }) => (
        <Table
          rows={backups.toReversed()}
          columns={columnsOf(stack)}
          rowKey={({ id }) => id}
          empty={<Empty icon={ArchiveIcon} title="No backups yet" />}
        />
      )}
    </Loaded>
  );
}
