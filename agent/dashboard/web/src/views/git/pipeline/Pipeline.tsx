// The previews and environments of a project, side by side. All of it comes from the cluster's watch.

import { GitCompareArrowsIcon, GitPullRequestIcon, PlusIcon, SettingsIcon } from "lucide-preact";
import type { ComponentChildren } from "preact";
import type { GitSource } from "@/generated";
import { describeRelations, type PreviewGroup, pipelineOf } from "@/model/pipeline";
import { cluster } from "@/state/cluster";
import { isAdmin, isLimitedViewer } from "@/state/user";
import { Tags } from "@/ui/Badge";
import { Card } from "@/ui/Card";
import { DialogButton } from "@/ui/Dialog";
import { AddEnvironmentDialog } from "./AddEnvironmentDialog";
import { Environment } from "./Environment";
import { FollowDialog } from "./FollowDialog";
import { PreviewSettingsDialog } from "./previewDialogs";

export function Pipeline({ source }: { source: GitSource }) {
  const sources = cluster.gitSources.list;
  const actions = isAdmin() && !source.preview && <Actions source={source} />;
  const { previewGroups, stages } = pipelineOf(sources, source);
  const isAlone = previewGroups.length === 0 && describeRelations(sources, source).length === 0;
  if (isAlone) {
    return (
      actions && (
        <Card title="Pipeline" padded actions={actions}>
          <p class="muted">
            Promote the images that another stack has tested, or give each branch a preview.
          </p>
        </Card>
      )
    );
  }

  return (
    <Card title="Pipeline" actions={actions}>
      <div class="pipeline">
        {previewGroups.map((group) => (
          <Previews key={group.parent} group={group} current={source.id} />
        ))}
        {stages.map((stage) => (
          <Stage key={stage[0]?.id} title={stageTitle(stage)}>
            {stage.map((member) => (
              <Environment key={member.id} source={member} isCurrent={member.id === source.id} />
            ))}
          </Stage>
        ))}
      </div>
    </Card>
  );
}

function stageTitle(stage: GitSource[]): string {
  const followed = new Set(stage.flatMap(({ follow }) => follow?.stack ?? []));
  return followed.size > 0 ? `Promoted from ${[...followed].join(", ")}` : "Deployed from Git";
}

interface StageProps {
  title: string;
  actions?: ComponentChildren;
  children: ComponentChildren;
}

function Stage({ title, actions, children }: StageProps) {
  return (
    <div class="pipeline-stage">
      <div class="pipeline-heading">
        <h3>{title}</h3>
        {actions}
      </div>
      {children}
    </div>
  );
}

function Previews({ group, current }: { group: PreviewGroup; current: string }) {
  const { parent, source, previews } = group;
  const { settings, waiting = [] } = source?.previews ?? {};
  const actions = isAdmin() && source?.previews && (
    <DialogButton
      variant="quiet"
      icon={SettingsIcon}
      dialog={<PreviewSettingsDialog source={source} />}
    >
      Preview settings
    </DialogButton>
  );
  return (
    <Stage title={`Previews of ${parent}`} actions={actions}>
      {previews.map((preview) => (
        <Environment key={preview.id} source={preview} isCurrent={preview.id === current} />
      ))}
      {waiting.length > 0 && (
        <p class="muted">
          These branches wait, because the limit is reached: <Tags values={waiting} />
        </p>
      )}
      {settings && previews.length === 0 && (
        <p class="muted">
          A branch that matches <Tags values={settings.branches} /> gets a preview at its next push.
          {isLimitedViewer() && " You see only the previews that your access includes."}
        </p>
      )}
    </Stage>
  );
}

function Actions({ source }: { source: GitSource }) {
  return (
    <span class="row">
      <DialogButton icon={PlusIcon} dialog={<AddEnvironmentDialog original={source} />}>
        Add environment
      </DialogButton>
      <DialogButton icon={GitCompareArrowsIcon} dialog={<FollowDialog source={source} />}>
        {source.follow ? "Follow settings" : "Follow a stack"}
      </DialogButton>
      {!source.previews && (
        <DialogButton icon={GitPullRequestIcon} dialog={<PreviewSettingsDialog source={source} />}>
          Set up previews
        </DialogButton>
      )}
    </span>
  );
}
