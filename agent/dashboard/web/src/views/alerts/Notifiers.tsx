import { BellIcon, PlusIcon } from "lucide-preact";
import { useState } from "preact/hooks";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { AlertSeverity, type Notifier, NotifierKind } from "@/generated";
import { Badge } from "@/ui/Badge";
import { Card } from "@/ui/Card";
import { DialogButton, FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { Checkbox, InputField, SelectField } from "@/ui/fields";
import { Empty, Loaded } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { Time } from "@/ui/text";

const FORMATS: Record<NotifierKind, string> = {
  [NotifierKind.UNSPECIFIED]: "Detect from the URL",
  [NotifierKind.WEBHOOK]: "JSON webhook",
  [NotifierKind.SLACK]: "Slack",
  [NotifierKind.NTFY]: "ntfy",
  [NotifierKind.EMAIL]: "Email",
  [NotifierKind.HEARTBEAT]: "Heartbeat",
};

function sends({ options, includeOutput }: Notifier): string {
  if (options?.heartbeatInterval) return `A request every ${options.heartbeatInterval.seconds} s`;
  return [
    options?.minSeverity === AlertSeverity.CRITICAL ? "Critical alerts" : "All alerts",
    options?.deploys && "and deploys",
    options?.stacks.length && `of ${options.stacks.join(", ")}`,
    options?.stacks.length && options.includeCluster && "and the cluster",
    options?.emailTo.length && `to ${options.emailTo.join(", ")}`,
    includeOutput && "with command output",
  ]
    .filter(Boolean)
    .join(" ");
}

const split = (list: string) => list.split(/[\s,]+/).filter(Boolean);

const COLUMNS: Column<Notifier>[] = [
  { title: "Name", cell: ({ name }) => name },
  {
    title: "Status",
    kind: "text",
    cell: ({ error }) =>
      error ? (
        <>
          <Badge tone="bad" label="Failing" />
          <small>{error}</small>
        </>
      ) : (
        <Badge tone="good" label="Active" />
      ),
  },
  {
    title: "Destination",
    kind: "text",
    cell: ({ kind, origin }) => (
      <>
        {FORMATS[kind]}
        <small>{origin}</small>
      </>
    ),
  },
  { title: "Sends", kind: "text", cell: sends },
  { title: "Last delivery", cell: ({ deliveredAt }) => <Time value={deliveredAt} /> },
  { title: "Pending", kind: "number", cell: ({ pending }) => pending },
  {
    title: "Actions",
    kind: "actions",
    cell: ({ name }) => (
      <>
        <DialogButton variant="quiet" dialog={<TestDialog name={name} />}>
          Test
        </DialogButton>
        <DialogButton variant="quiet" dialog={<RemoveDialog name={name} />}>
          Remove
        </DialogButton>
      </>
    ),
  },
];

export function Notifiers() {
  const query = useQuery((options) => api.alerts.listNotifiers({}, options), [], { live: true });
  const empty = (
    <Empty icon={BellIcon} title="No notifiers">
      Add a notifier to send alerts to email, Slack, ntfy or a webhook.
    </Empty>
  );
  return (
    <Card
      title="Notifiers"
      actions={
        <DialogButton icon={PlusIcon} dialog={<AddDialog />}>
          Add notifier
        </DialogButton>
      }
    >
      <Loaded query={query}>
        {({ notifiers }) => (
          <Table rows={notifiers} columns={COLUMNS} rowKey={({ name }) => name} empty={empty} />
        )}
      </Loaded>
    </Card>
  );
}

function AddDialog() {
  const [url, setUrl] = useState("");
  const [kind, setKind] = useState(NotifierKind.UNSPECIFIED);
  const [stacks, setStacks] = useState("");
  const isEmail = kind === NotifierKind.EMAIL || (!kind && /^smtps?:/i.test(url));
  const isHeartbeat = kind === NotifierKind.HEARTBEAT;
  const add: SubmitHandler = async (field) => {
    const { unknownStacks } = await api.alerts.createNotifier({
      name: field("name"),
      url,
      kind,
      includeOutput: field("includeOutput") !== "",
      options: {
        stacks: split(field("stacks")),
        includeCluster: field("includeCluster") !== "",
        minSeverity: field("critical") ? AlertSeverity.CRITICAL : AlertSeverity.UNSPECIFIED,
        deploys: field("deploys") !== "",
        emailTo: split(field("to")),
        emailFrom: field("from"),
        heartbeatInterval: isHeartbeat ? { seconds: BigInt(field("interval")) } : undefined,
      },
    });
    const warning = unknownStacks.length ? `; no such stack yet: ${unknownStacks.join(", ")}` : "";
    return `Added ${field("name")}${warning}`;
  };
  return (
    <FormDialog title="Add a notifier" submitLabel="Add" onSubmit={add}>
      <InputField label="Name" name="name" required />
      <InputField
        label="URL"
        value={url}
        onInput={(event) => setUrl(event.currentTarget.value)}
        type="url"
        required
        hint="The URL is stored as a secret and is not shown again. For email: smtp://USER:PASSWORD@HOST"
      />
      <SelectField
        label="Format"
        value={kind}
        onChange={(event) => setKind(Number(event.currentTarget.value))}
      >
        {Object.entries(FORMATS).map(([value, label]) => (
          <option key={value} value={value}>
            {label}
          </option>
        ))}
      </SelectField>
      {isEmail && (
        <>
          <InputField label="Email recipients" name="to" type="email" multiple required />
          <InputField label="Email sender" name="from" />
        </>
      )}
      {isHeartbeat ? (
        <InputField
          label="Seconds between requests"
          name="interval"
          type="number"
          min={1}
          defaultValue="60"
          required
        />
      ) : (
        <>
          <InputField
            label="Stacks"
            name="stacks"
            value={stacks}
            onInput={(event) => setStacks(event.currentTarget.value)}
            hint="Separated by commas. Leave empty for all stacks and nodes."
          />
          {split(stacks).length > 0 && (
            <Checkbox label="Also send alerts about nodes and the cluster" name="includeCluster" />
          )}
          <Checkbox label="Send only critical alerts" name="critical" />
          <Checkbox label="Also send the results of deploys" name="deploys" />
          <Checkbox
            label="Include the output of health checks, hooks and dump commands"
            name="includeOutput"
          />
        </>
      )}
    </FormDialog>
  );
}

function TestDialog({ name }: { name: string }) {
  const send = async () => {
    await api.alerts.testNotifier({ name });
    return `${name} accepted the test message`;
  };
  return (
    <FormDialog title={`Test ${name}`} submitLabel="Send" onSubmit={send}>
      <p>The leader sends one test message to this notifier.</p>
    </FormDialog>
  );
}

function RemoveDialog({ name }: { name: string }) {
  const remove = async () => {
    await api.alerts.removeNotifier({ name });
    return `Removed ${name}`;
  };
  return (
    <FormDialog title={`Remove ${name}?`} submitLabel="Remove" destructive onSubmit={remove}>
      <p>It receives no further alerts, and its undelivered notifications are discarded.</p>
    </FormDialog>
  );
}
