import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import type { FloatingAddressStatus } from "@/generated";
import type { Status } from "@/state/status";
import { Badge } from "@/ui/Badge";
import { Card } from "@/ui/Card";
import { type Column, Table } from "@/ui/Table";
import { Message, Time } from "@/ui/text";

function addressStatus({ active, error }: FloatingAddressStatus): Status {
  if (active) return { tone: "good", label: "Active" };
  return error ? { tone: "bad", label: "Not active" } : { tone: "busy", label: "Moving" };
}

const COLUMNS: Column<FloatingAddressStatus>[] = [
  {
    title: "Address",
    kind: "text",
    cell: ({ address, error }) => (
      <>
        {address}
        <small>
          <Message text={error} />
        </small>
      </>
    ),
  },
  { title: "Status", cell: (address) => <Badge {...addressStatus(address)} /> },
  { title: "Node", cell: ({ node }) => node },
  { title: "Since", cell: ({ since }) => <Time value={since} /> },
  { title: "Standby", cell: ({ standbyNodes }) => standbyNodes.join(", ") || "None" },
];

/** Lists the floating addresses, if the cluster has any. */
export function FloatingAddresses() {
  const { data } = useQuery((options) => api.ingress.getIngress({}, options), [], { live: true });
  if (!data?.addresses.length) return null;
  return (
    <Card title="Floating addresses">
      <Table
        rows={data.addresses}
        columns={COLUMNS}
        rowKey={({ address }) => address}
        searchText={({ address, node }) => `${address} ${node}`}
      />
    </Card>
  );
}
