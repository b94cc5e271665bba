import { PortProtocol, type PortSpec, type Stack } from "@/generated";
import { nameOf } from "@/model/objects";
import { Tags } from "@/ui/Badge";
import { Card } from "@/ui/Card";

function portName(port: PortSpec) {
  const first = port.publishedPort || port.publishedFrom;
  const last = port.publishedPort ? first + port.extraPorts : port.publishedTo;
  const numbers = first === last ? first : `${first}-${last}`;
  return `${numbers}/${PortProtocol[port.protocol].toLowerCase()}`;
}

/** The host names and ports that a stack owns but does not use. */
export function Reservations({ stack }: { stack: Stack }) {
  if (!stack.reserved) return null;
  const names = new Set([...stack.reserved.hosts, ...stack.reserved.ports.map(portName)]);
  return (
    <Card title="Reserved host names and ports" padded>
      <Tags values={[...names]} />
      <p>
        No other stack can take these until an admin runs{" "}
        <code>ctl stack release {nameOf(stack)} NAME</code>.
      </p>
    </Card>
  );
}
