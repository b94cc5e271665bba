import { api } from "@/api/client";
import { PortProtocol, type PortSpec, type Stack } from "@/generated";
import { nameOf } from "@/model/objects";
import { isAdmin } from "@/state/user";
import { Tags } from "@/ui/Badge";
import { Card } from "@/ui/Card";
import { DialogButton, FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { SelectField } from "@/ui/fields";

function portName(port: PortSpec) {
  const first = port.publishedPort || port.publishedFrom;
  const last = port.publishedPort ? first + port.extraPorts : port.publishedTo;
  const numbers = first === last ? first : `${first}-${last}`;
  return `${numbers}/${PortProtocol[port.protocol].toLowerCase()}`;
}

/** The host names and ports that a stack owns but does not use. */
export function Reservations({ stack }: { stack: Stack }) {
  if (!stack.reserved) return null;
  const names = [...new Set([...stack.reserved.hosts, ...stack.reserved.ports.map(portName)])];
  const release = isAdmin() && (
    <DialogButton dialog={<ReleaseDialog stack={nameOf(stack)} names={names} />}>
      Release
    </DialogButton>
  );
  return (
    <Card title="Reserved host names and ports" actions={release} padded>
      <Tags values={names} />
      <p>No other stack can take these until an admin releases them.</p>
    </Card>
  );
}

function ReleaseDialog({ stack, names }: { stack: string; names: string[] }) {
  const release: SubmitHandler = async (field) => {
    await api.stacks.releaseReservations({ stack, names: [field("name")] });
    return `Released ${field("name")}`;
  };
  return (
    <FormDialog
      title={`Release a reservation of ${stack}`}
      submitLabel="Release"
      onSubmit={release}
    >
      <SelectField label="Host name or port" name="name">
        {names.map((name) => (
          <option key={name}>{name}</option>
        ))}
      </SelectField>
      <p>Once another stack takes it, {stack} cannot roll back to a revision that used it.</p>
    </FormDialog>
  );
}
