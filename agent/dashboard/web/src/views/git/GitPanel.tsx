import {
  PauseIcon,
  PlayIcon,
  RefreshCwIcon,
  SettingsIcon,
  UnplugIcon,
  WebhookIcon,
} from "lucide-preact";
import { type GitSource, GitSourceState } from "@/generated";
import { capitalize } from "@/model/format";
import { canManage } from "@/state/user";
import { Badge, Tags } from "@/ui/Badge";
import { Card, Properties, Property } from "@/ui/Card";
import { DialogButton } from "@/ui/Dialog";
import { Notice } from "@/ui/states";
import { Time } from "@/ui/text";
import {
  ApproveDialog,
  CopyField,
  DisconnectDialog,
  RejectDialog,
  SuspendDialog,
  SyncDialog,
  WebhookDialog,
} from "./dialogs";
import { SourceDialog } from "./SourceDialog";
import { StoredValues } from "./StoredValues";
import { SyncLog } from "./SyncLog";
import { Commit, gitStatus } from "./summary";

export function GitPanel({ source }: { source: GitSource }) {
  const { stack, spec, sync, deployKey } = source;
  const isManaged = canManage(stack);
  return (
    <>
      <StateNotice source={source} />
      {isManaged && <Actions source={source} />}
      <Properties>
        <Property name="State">
          <Badge {...gitStatus(source)} />
        </Property>
        <Property name="Deployed commit">
          <Commit commit={source.deployed} />
        </Property>
        <Property name="Latest commit">
          <Commit commit={sync?.commit} />
        </Property>
        <Property name="Last sync">
          <Time value={sync?.updatedAt} />
        </Property>
        <Property name="Repository">{spec?.url}</Property>
        <Property name="Branch or tag">{spec?.reference || "Default branch"}</Property>
        <Property name="Directory">{spec?.directory || null}</Property>
        <Property name="Grants">
          <Tags values={source.grants} />
        </Property>
      </Properties>
      {isManaged && sync && <SyncLog source={source} />}
      {isManaged && deployKey && (
        <Card title="Deploy key" padded>
          <CopyField
            label="Public key, which needs read access to the repository"
            text={deployKey}
          />
        </Card>
      )}
      {isManaged && <StoredValues source={source} />}
    </>
  );
}

function Actions({ source }: { source: GitSource }) {
  const { stack, suspension } = source;
  return (
    <div class="row">
      <DialogButton
        icon={suspension ? PlayIcon : RefreshCwIcon}
        dialog={<SyncDialog source={source} />}
      >
        {suspension ? "Resume" : "Sync now"}
      </DialogButton>
      {!suspension && (
        <DialogButton icon={PauseIcon} dialog={<SuspendDialog stack={stack} />}>
          Suspend
        </DialogButton>
      )}
      <DialogButton icon={WebhookIcon} dialog={<WebhookDialog stack={stack} />}>
        Webhook
      </DialogButton>
      <DialogButton icon={SettingsIcon} dialog={<SourceDialog source={source} />}>
        Settings
      </DialogButton>
      <DialogButton icon={UnplugIcon} dialog={<DisconnectDialog source={source} />}>
        Disconnect
      </DialogButton>
    </div>
  );
}

function StateNotice({ source }: { source: GitSource }) {
  const { stack, sync, state } = source;
  const { tone } = gitStatus(source);
  if (sync && state === GitSourceState.AWAITING_APPROVAL) {
    return (
      <Notice tone={tone} title="A commit waits for approval">
        <div class="column">
          <Commit commit={sync.commit} />
          {canManage(stack) && (
            <div class="row">
              <DialogButton variant="primary" dialog={<ApproveDialog stack={stack} sync={sync} />}>
                Review
              </DialogButton>
              <DialogButton dialog={<RejectDialog stack={stack} sync={sync} />}>
                Reject
              </DialogButton>
            </div>
          )}
        </div>
      </Notice>
    );
  }
  if (state === GitSourceState.SYNCED && sync?.alreadyFailing.length) {
    return (
      <Notice tone="warning" title="Some services were already failing before this commit">
        {sync.alreadyFailing.join(", ")}
      </Notice>
    );
  }
  const explanations: Partial<Record<GitSourceState, [title: string, detail?: string]>> = {
    [GitSourceState.FAILED]: [
      `The commit failed${sync?.rolledBack ? " and was rolled back" : ""}`,
      sync?.error,
    ],
    [GitSourceState.RETRYING]: ["The sync will be tried again", sync?.error],
    [GitSourceState.REJECTED]: [`The commit was rejected by ${sync?.reviewedBy}`],
    [GitSourceState.CANCELED]: ["Another change has canceled the sync"],
    [GitSourceState.SUSPENDED]: ["New commits are not deployed", capitalize(source.suspension)],
    [GitSourceState.HELD]: ["The sync is postponed", capitalize(source.hold)],
    [GitSourceState.UNREACHABLE]: ["Cannot read the repository", source.pollError],
  };
  const [title, detail] = explanations[state] ?? [];
  return (
    title && (
      <Notice tone={tone} title={title}>
        {detail}
      </Notice>
    )
  );
}
