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
import { canManage } from "@/state/user";
import { Badge, Tags } from "@/ui/Badge";
import { Card, Properties, Property } from "@/ui/Card";
import { DialogButton } from "@/ui/Dialog";
import { Time } from "@/ui/text";
import { Domains } from "./Domains";
import { CopyField, DisconnectDialog, SuspendDialog, SyncDialog, WebhookDialog } from "./dialogs";
import { FORGES } from "./ForgeFields";
import { SourceNotices } from "./notices";
import { OverrideFile } from "./OverrideFile";
import { SourceDialog } from "./SourceDialog";
import { StoredValues } from "./StoredValues";
import { SyncLog } from "./SyncLog";
import { Commit, gitStatus } from "./summary";

export function GitPanel({ source }: { source: GitSource }) {
  const { stack, spec, sync, deployKey, forge } = source;
  const isManaged = canManage(stack);
  return (
    <>
      <SourceNotices source={source} />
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
      {isManaged && sync && <SyncLog source={source} />}
      {isManaged && deployKey && (
        <Card title="Deploy key" padded>
          <CopyField
            label="Public key, which needs read access to the repository"
            text={deployKey}
          />
        </Card>
      )}
      {isManaged && <Domains source={source} />}
      {isManaged && <StoredValues source={source} />}
      {isManaged && <OverrideFile source={source} />}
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
