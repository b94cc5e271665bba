import { NetworkIcon } from "lucide-preact";
import { Link } from "wouter-preact";
import type { Network } from "@/generated";
import { nameOf } from "@/model/objects";
import { paths } from "@/model/paths";
import { cluster, servicesOnNetwork, stackNameOf } from "@/state/cluster";
import { isAdmin } from "@/state/user";
import { Tags } from "@/ui/Badge";
import { Card } from "@/ui/Card";
import { Page } from "@/ui/Page";
import { Empty } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { Encryption } from "./Encryption";
import { NetworkCheck } from "./NetworkCheck";

const COLUMNS: Column<Network>[] = [
  {
    title: "Name",
    cell: (network) => <Link href={paths.network(nameOf(network))}>{nameOf(network)}</Link>,
  },
  { title: "Driver", cell: ({ spec }) => spec?.lan?.driver ?? "overlay" },
  {
    title: "Subnets",
    cell: ({ subnet, subnet6 }) => <Tags values={[subnet, subnet6].filter(Boolean)} />,
  },
  { title: "External access", cell: ({ spec }) => (spec?.internal ? "No" : "Yes") },
  { title: "Stack", cell: stackNameOf },
  { title: "Services", kind: "number", cell: ({ id }) => servicesOnNetwork(id).length },
];

export function NetworksPage() {
  const empty = (
    <Empty icon={NetworkIcon} title="No networks yet">
      Each stack gets its own network.
    </Empty>
  );
  return (
    <Page title="Networks" description="Services on the same network reach each other by name.">
      <Encryption />
      <Card>
        <Table
          rows={cluster.networks.list}
          columns={COLUMNS}
          rowKey={({ id }) => id}
          searchText={(network) => `${nameOf(network)} ${network.subnet}`}
          empty={empty}
        />
      </Card>
      {isAdmin() && cluster.nodes.list.length > 1 && <NetworkCheck />}
    </Page>
  );
}
