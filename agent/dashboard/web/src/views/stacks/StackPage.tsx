import { CopyPlusIcon, PencilIcon, Trash2Icon, Undo2Icon } from "lucide-preact";
import { RunState } from "@/generated";
import { hasRoutes, nameOf } from "@/model/objects";
import { paths } from "@/model/paths";
import { cluster, isPreview, servicesOfStack } from "@/state/cluster";
import { isStopped, stackStatus } from "@/state/status";
import { canEdit, canManage, canReadLogs, isAdmin } from "@/state/user";
import { LinkButton } from "@/ui/Button";
import { Card } from "@/ui/Card";
import { DialogButton } from "@/ui/Dialog";
import { lazyDialog } from "@/ui/lazyDialog";
import { Page } from "@/ui/Page";
import { Notice } from "@/ui/states";
import { Tabs } from "@/ui/Tabs";
import { Rollout } from "@/views/deploy/Rollout";
import { EventTable } from "@/views/events/EventTable";
import {
  GitNotice,
  GitPanel,
  PreviewNotice,
  RemovePreviewButton,
  UndeployedStackPage,
} from "@/views/git/summary";
import { ImageUpdates } from "@/views/images/ImageUpdates";
import { RequestedRouteCheck } from "@/views/ingress/actions";
import { RouteCard } from "@/views/ingress/RouteTable";
import { LogViewer } from "@/views/logs/LogViewer";
import { Operations } from "@/views/operations/Operations";
import { ClosedPorts } from "@/views/services/ClosedPorts";
import { RunStateButton } from "@/views/services/RunStateButton";
import { ServiceTable } from "@/views/services/ServiceTable";
import { Metrics } from "@/views/usage/Metrics";
import { UsageCharts } from "@/views/usage/UsageCharts";
import { ApproveButton } from "./ApproveButton";
import { DependencyGraph } from "./DependencyGraph";
import { Drift } from "./Drift";
import { RemoveStackDialog, RollbackStackDialog } from "./dialogs";
import { Reservations } from "./Reservations";
import { Revisions } from "./Revisions";
import { StackSourceView } from "./StackSourceView";

const CloneDialog = lazyDialog(async () => (await import("./CloneDialog")).CloneDialog);

export function StackPage({ name, tab }: { name: string; tab?: string }) {
  const stack = cluster.stacks.named(name);
  if (!stack) return <UndeployedStackPage name={name} />;
  const gitSource = cluster.gitSources.named(name);
  const services = servicesOfStack(stack.id);
  const routed = services.some(hasRoutes) ? { stack: name } : undefined;

  const actions = canManage(name) && !stack.removing && (
    <>
      {isPreview(name) ? (
        <RemovePreviewButton stack={name} />
      ) : (
        <DialogButton icon={Trash2Icon} dialog={<RemoveStackDialog stack={stack} />}>
          Remove
        </DialogButton>
      )}
      {isAdmin() && !isPreview(name) && (
        <DialogButton icon={CopyPlusIcon} dialog={<CloneDialog stack={name} />}>
          Clone
        </DialogButton>
      )}
      {canEdit(name) && stack.revision > 1 && (
        <DialogButton icon={Undo2Icon} dialog={<RollbackStackDialog stack={name} />}>
          Roll back
        </DialogButton>
      )}
      <ApproveButton stack={stack} />
      {!services.every(isStopped) && (
        <>
          <RunStateButton kind="stack" name={name} state={RunState.STOPPED} />
          <RunStateButton kind="stack" name={name} state={RunState.RESTARTING} />
        </>
      )}
      {services.some(isStopped) && (
        <RunStateButton kind="stack" name={name} state={RunState.STARTED} />
      )}
      {canEdit(name) && (
        <LinkButton variant="primary" icon={PencilIcon} href={paths.editor(name)}>
          Edit
        </LinkButton>
      )}
    </>
  );
  const overview = (
    <>
      <GitNotice source={gitSource} />
      <RequestedRouteCheck />
      <Rollout stack={stack} />
      <ClosedPorts of={{ stack: name }} services={services} />
      <Operations stack={name} />
      <PreviewNotice source={gitSource} />
      {stack.spec?.cloneOrigin && !isPreview(name) && (
        <Notice tone="neutral" title={`This stack is a clone of ${stack.spec.cloneOrigin.stack}`}>
          It has its own data and inherits no ports, host names or backups.{" "}
          {stack.spec.cloneOrigin.offline
            ? "Only services with the label shoal.clone.outbound make outbound connections."
            : "Its secrets may still reach outside services."}
        </Notice>
      )}
      {stack.cutover && (
        <Notice tone="warning" title="The ports and routes of this stack are closed">
          They open when its migration from Docker finishes. If that was interrupted, run{" "}
          <code>ctl migrate {name}</code> again.
        </Notice>
      )}
      <Drift stack={name} />
      <Card title="Services">
        <ServiceTable services={services} />
      </Card>
      <ImageUpdates stack={name} />
      <DependencyGraph services={services} />
      {routed && <RouteCard stack={name} />}
      <Reservations stack={stack} />
      <UsageCharts stack={name} />
    </>
  );
  return (
    <Page
      title={name}
      parent={{ label: "Stacks", href: "/stacks" }}
      status={stackStatus(stack)}
      actions={actions}
    >
      <Tabs
        base={paths.stack(name)}
        selected={tab}
        tabs={{
          Overview: overview,
          Metrics: <Metrics stack={name} services={services} />,
          Logs: canReadLogs(name) && (
            <LogViewer name={name} source={{ stack: name }} routed={routed} />
          ),
          Source: canManage(name) && <StackSourceView stack={stack} />,
          Git: gitSource && <GitPanel source={gitSource} />,
          Revisions: <Revisions stack={stack} />,
          Events: <EventTable about={{ stack: [name], service: services.map(nameOf) }} />,
        }}
      />
    </Page>
  );
}
