import { BellOffIcon } from "lucide-preact";
import { useState } from "preact/hooks";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { untilFirst } from "@/api/reload";
import { type Alert, AlertCondition, AlertConditionSchema, type Silence } from "@/generated";
import { sentenceCase } from "@/model/format";
import { isAdmin } from "@/state/user";
import { Card } from "@/ui/Card";
import { DialogButton, FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { InputField, SelectField } from "@/ui/fields";
import { Empty, Loaded } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { Time } from "@/ui/text";

function describe({ scope }: Silence): string {
  return [
    scope?.condition ? sentenceCase(AlertCondition[scope.condition]) : "All alerts",
    scope?.subject && `of ${scope.subject}`,
    scope?.stack && `in stack ${scope.stack}`,
  ]
    .filter(Boolean)
    .join(" ");
}

const COLUMNS: Column<Silence>[] = [
  { title: "Scope", cell: describe },
  { title: "Ends", cell: ({ endsAt }) => <Time value={endsAt} /> },
  { title: "Author", cell: ({ author }) => author },
  { title: "Comment", kind: "text", cell: ({ comment }) => comment },
  {
    title: "Actions",
    kind: "actions",
    cell: ({ id }) =>
      isAdmin() && (
        <DialogButton variant="quiet" dialog={<EndDialog id={id} />}>
          End
        </DialogButton>
      ),
  },
];

export function Silences() {
  const query = useQuery((options) => api.alerts.getClusterStatus({}, options), [], {
    live: true,
    intervalMs: ({ silences }) => untilFirst(silences.map(({ endsAt }) => endsAt)),
  });
  const empty = (
    <Empty icon={BellOffIcon} title="No silences">
      A silence holds back notifications during maintenance.
    </Empty>
  );
  return (
    <Card
      title="Silences"
      actions={
        isAdmin() && (
          <DialogButton icon={BellOffIcon} dialog={<AddDialog />}>
            Add silence
          </DialogButton>
        )
      }
    >
      <Loaded query={query}>
        {({ silences }) => (
          <Table rows={silences} columns={COLUMNS} rowKey={({ id }) => id} empty={empty} />
        )}
      </Loaded>
    </Card>
  );
}

export function SilenceButton({ alert }: { alert: Alert }) {
  return (
    <DialogButton variant="quiet" icon={BellOffIcon} dialog={<AddDialog alert={alert} />}>
      Silence
    </DialogButton>
  );
}

function AddDialog({ alert }: { alert?: Alert }) {
  const [condition, setCondition] = useState(alert?.condition ?? AlertCondition.UNSPECIFIED);
  const add: SubmitHandler = async (field) => {
    await api.alerts.createSilence({
      duration: { seconds: BigInt(Number(field("minutes")) * 60) },
      scope: { stack: field("stack"), subject: field("subject"), condition },
      comment: field("comment"),
    });
    return "Added the silence";
  };
  return (
    <FormDialog title="Add a silence" submitLabel="Add" onSubmit={add}>
      <p>Notifiers are not told about new matching alerts until the silence ends.</p>
      <InputField label="Minutes" name="minutes" type="number" min={1} defaultValue="60" required />
      <InputField label="Stack" name="stack" hint="Leave empty for the whole cluster." />
      <InputField
        label="Subject"
        name="subject"
        defaultValue={alert?.subject?.name}
        hint="Optional. A service, node, volume or host."
      />
      <SelectField
        label="Problem"
        value={condition}
        onChange={(event) => setCondition(Number(event.currentTarget.value))}
      >
        {AlertConditionSchema.values.map(({ number, localName }) => (
          <option key={number} value={number}>
            {number ? sentenceCase(localName) : "All problems"}
          </option>
        ))}
      </SelectField>
      <InputField label="Comment" name="comment" />
    </FormDialog>
  );
}

function EndDialog({ id }: { id: string }) {
  const end = async () => {
    await api.alerts.removeSilence({ id });
    return "Ended the silence";
  };
  return (
    <FormDialog title="End the silence?" submitLabel="End" onSubmit={end}>
      <p>The silenced alerts that are still active are sent now.</p>
    </FormDialog>
  );
}
