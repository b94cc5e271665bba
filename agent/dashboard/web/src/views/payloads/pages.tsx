// The pages for secrets and configs, which the API calls payloads.

import { FileTextIcon, LockIcon, type LucideIcon, PlusIcon } from "lucide-preact";
import type { PayloadSummary } from "@/generated";
import { nameOf } from "@/model/objects";
import { cluster, stackNameOf } from "@/state/cluster";
import { canDeploy, canManage } from "@/state/user";
import { Card } from "@/ui/Card";
import { DialogButton } from "@/ui/Dialog";
import { lazyDialog } from "@/ui/lazyDialog";
import { Page } from "@/ui/Page";
import { Empty } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { ServiceLinks, Time } from "@/ui/text";
import {
  CreatePayloadDialog,
  type PayloadType,
  RemovePayloadDialog,
  ReplaceSecretDialog,
} from "./dialogs";

const EditConfigDialog = lazyDialog(
  async () => (await import("./EditConfigDialog")).EditConfigDialog,
);

export function SecretsPage() {
  return (
    <PayloadPage
      kind="secret"
      title="Secrets"
      icon={LockIcon}
      description="Passwords and keys for services. Their values cannot be read back."
      payloads={cluster.secrets.list}
    />
  );
}

export function ConfigsPage() {
  return (
    <PayloadPage
      kind="config"
      title="Configs"
      icon={FileTextIcon}
      description="Configuration files that are mounted into services."
      payloads={cluster.configs.list}
    />
  );
}

interface PayloadPageProps {
  kind: PayloadType;
  title: string;
  description: string;
  icon: LucideIcon;
  payloads: readonly PayloadSummary[];
}

function PayloadPage({ kind, title, description, icon, payloads }: PayloadPageProps) {
  const name = ({ payload }: PayloadSummary) => nameOf(payload);
  const columns: Column<PayloadSummary>[] = [
    { title: "Name", cell: name },
    { title: "Used by", kind: "text", cell: ({ services }) => <ServiceLinks names={services} /> },
    { title: "Version", cell: ({ payload }) => payload?.number },
    { title: "Updated", cell: ({ payload }) => <Time value={payload?.meta?.updatedAt} /> },
    {
      title: "Actions",
      kind: "actions",
      cell: (summary) => <RowActions kind={kind} summary={summary} />,
    },
  ];
  const actions = canDeploy() && (
    <DialogButton variant="primary" icon={PlusIcon} dialog={<CreatePayloadDialog kind={kind} />}>
      Create {kind}
    </DialogButton>
  );
  const empty = (
    <Empty icon={icon} title={`No ${kind}s yet`}>
      A compose file refers to them in its <code>{kind}s</code> section.
    </Empty>
  );
  return (
    <Page title={title} description={description} actions={actions}>
      <Card>
        <Table rows={payloads} columns={columns} rowKey={name} searchText={name} empty={empty} />
      </Card>
    </Page>
  );
}

function RowActions({
  kind,
  summary: { payload, services },
}: {
  kind: PayloadType;
  summary: PayloadSummary;
}) {
  const name = nameOf(payload);
  // A deployer also manages the payloads outside its stacks that are named STACK_NAME.
  if (!canManage(stackNameOf(payload) || name.slice(0, Math.max(name.indexOf("_"), 0))))
    return null;
  return (
    <>
      {services.length === 0 && (
        <DialogButton variant="quiet" dialog={<RemovePayloadDialog kind={kind} name={name} />}>
          Remove
        </DialogButton>
      )}
      <DialogButton
        variant="quiet"
        dialog={
          kind === "secret" ? (
            <ReplaceSecretDialog name={name} services={services} />
          ) : (
            <EditConfigDialog name={name} stack={stackNameOf(payload)} services={services} />
          )
        }
      >
        {kind === "secret" ? "Replace" : "Edit"}
      </DialogButton>
    </>
  );
}
