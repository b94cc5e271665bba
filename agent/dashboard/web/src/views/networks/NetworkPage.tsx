import { NetworkIcon } from "lucide-preact";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import type { AllocatedAddress } from "@/generated";
import { nameOf } from "@/model/objects";
import { cluster, servicesOnNetwork } from "@/state/cluster";
import { Labels, Tags } from "@/ui/Badge";
import { Card, Properties, Property } from "@/ui/Card";
import { NotFound, Page } from "@/ui/Page";
import { Empty, Loaded } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { ServiceLinks } from "@/ui/text";

const COLUMNS: Column<AllocatedAddress>[] = [
  {
    title: "Address",
    cell: ({ address, address6 }) => <Tags values={[address, address6].filter(Boolean)} />,
  },
  { title: "Used by", kind: "text", cell: ({ holder }) => holder },
];

export function NetworkPage({ name }: { name: string }) {
  const network = cluster.networks.named(name);
  const query = useQuery((options) => api.control.getNetwork({ network: name }, options), [name], {
    live: true,
  });
  if (!network) return <NotFound what={`Network ${name}`} />;
  const bridge = network.spec?.bridge;
  return (
    <Page title={name} parent={{ label: "Networks", href: "/networks" }}>
      <Properties>
        <Property name="Subnets">
          <Tags values={[network.subnet, network.subnet6].filter(Boolean)} />
        </Property>
        <Property name="Gateway">{network.gateway}</Property>
        {bridge?.disableIcc && (
          <Property name="Traffic between containers">Only through published ports</Property>
        )}
        {bridge?.disableMasquerade && <Property name="Masquerading">Off</Property>}
        {bridge?.hostIp && <Property name="Default host address">{bridge.hostIp}</Property>}
        <Property name="Services">
          <ServiceLinks names={servicesOnNetwork(network.id).map(nameOf)} />
        </Property>
        <Property name="Labels">
          <Labels labels={network.spec?.labels} />
        </Property>
      </Properties>
      <Card title="Addresses">
        <Loaded query={query}>
          {({ allocated }) => (
            <Table
              rows={allocated}
              columns={COLUMNS}
              rowKey={({ id, address }) => id + address}
              searchText={({ address, holder }) => `${address} ${holder}`}
              empty={<Empty icon={NetworkIcon} title="No addresses in use" />}
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}
