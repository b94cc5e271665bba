import {
  PauseIcon,
  PlayIcon,
  RefreshCwIcon,
  SettingsIcon,
  UnplugIcon,
  WebhookIcon,
} from "lucide-preact";
import type { GitSource } from "@/generated";
import { formatBytes } from "@/model/format";
import { canEdit, canManage } from "@/state/user";
import { Badge, Tags } from "@/ui/Badge";
import { Card, Properties, Property } from "@/ui/Card";
import { DialogButton } from "@/ui/Dialog";
import { Time } from "@/ui/text";
import { Domains } from "./Domains";
import { CopyField, DisconnectDialog, SuspendDialog, SyncDialog, WebhookDialog } from "./dialogs";
import { FORGES } from "./ForgeFields";
import { SourceNotices } from "./notices";
import { OverrideFile } from "./OverrideFile";
import { Pipeline } from "./pipeline/Pipeline";
import { SourceDialog } from "./SourceDialog";
import { StoredValues } from "./StoredValues";
import { SyncLog } from "./SyncLog";
import { Commit, gitStatus, Reference } from "./summary";

export function GitPanel({ source }: { source: GitSource }) {
  const { stack, spec, sync, deployKey, forge, follow } = source;
  const isEditable = canEdit(stack);
  return (
    <>
      <SourceNotices source={source} />
      {canManage(stack) && !source.preview?.removal && <Actions source={source} />}
      <Pipeline source={source} />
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
        {follow ? (
          <Property name="Follows">{follow.stack}</Property>
        ) : (
          <Property name="Branch or tag">
            <Reference source={source} />
          </Property>
        )}
        <Property name="Directory">{spec?.directory || null}</Property>
        <Property name="Grants">
          <Tags values={source.grants} />
        </Property>
        <Property name="Commit statuses">
          {FORGES.find(({ kind }) => kind === forge?.kind)?.name ?? "Off"}
        </Property>
        <Property name="Build nodes">
          {spec?.buildNodes ? <Tags values={spec.buildNodes.constraints} /> : "The leader"}
        </Property>
        <Property name="Fetch limit">
          {spec?.fetchLimitBytes ? formatBytes(spec.fetchLimitBytes) : "Default"}
        </Property>
      </Properties>
      {canManage(stack) && sync && <SyncLog source={source} />}
      {isEditable && deployKey && (
        <Card title="Deploy key" padded>
          <CopyField
            label="Public key, which needs read access to the repository"
            text={deployKey}
          />
        </Card>
      )}
      {isEditable && <Domains source={source} />}
      {isEditable && <StoredValues source={source} />}
      {isEditable && <OverrideFile source={source} />}
    </>
  );
}

function Actions({ source }: { source: GitSource }) {
  const { stack, suspension, preview } = source;
  const sync = (
    <DialogButton
      icon={suspension ? PlayIcon : RefreshCwIcon}
      dialog={<SyncDialog source={source} />}
    >
      {suspension ? "Resume" : "Sync now"}
    </DialogButton>
  );
  if (preview) return <div class="row">{sync}</div>;
  return (
    <div class="row">
      {sync}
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
