import { DatabaseIcon } from "lucide-preact";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import type { Volume } from "@/generated";
import { shortId } from "@/model/format";
import { Badge } from "@/ui/Badge";
import { Card } from "@/ui/Card";
import { Empty, Loaded } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { ServiceLinks, Time } from "@/ui/text";

const POLL_INTERVAL_MS = 30_000;

const COLUMNS: Column<Volume>[] = [
  {
    title: "Name",
    cell: ({ name, anonymous, stale }) => (
      <span class="row">
        {anonymous ? shortId(name) : name}
        {stale && <Badge tone="warning" label="Stale copy" />}
      </span>
    ),
  },
  { title: "Type", cell: ({ anonymous }) => (anonymous ? "Anonymous" : "Named") },
  { title: "Services", cell: ({ services }) => <ServiceLinks names={services} /> },
  { title: "Created", cell: ({ createdAt }) => <Time value={createdAt} /> },
  { title: "Containers", kind: "number", cell: ({ usedBy }) => usedBy.length },
];

/** Lists all volumes on a node, including anonymous and unused volumes. */
export function NodeVolumes({ node }: { node: string }) {
  const query = useQuery((options) => api.volumes.listVolumes({ node }, options), [node], {
    intervalMs: POLL_INTERVAL_MS,
  });
  return (
    <Card>
      <Loaded query={query}>
        {({ volumes }) => (
          <Table
            rows={volumes}
            columns={COLUMNS}
            rowKey={({ name }) => name}
            searchText={({ name }) => name}
            empty={<Empty icon={DatabaseIcon} title="No volumes on this node" />}
          />
        )}
      </Loaded>
    </Card>
  );
}
