import { ActivityIcon } from "lucide-preact";
import { useState } from "preact/hooks";
import { api } from "@/api/client";
import { useAction } from "@/api/hooks";
import { type CheckNetworkResponse, type NetworkPath, NetworkPathState } from "@/generated";
import { capitalize, formatLatency, sentenceCase } from "@/model/format";
import { Badge } from "@/ui/Badge";
import { Button } from "@/ui/Button";
import { Card } from "@/ui/Card";
import { Empty, MissingNodes, Notices } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { NodeLink, Time } from "@/ui/text";

const COLUMNS: Column<NetworkPath>[] = [
  { title: "From", cell: ({ sourceId }) => <NodeLink id={sourceId} /> },
  { title: "To", cell: ({ targetId }) => <NodeLink id={targetId} /> },
  {
    title: "Status",
    kind: "text",
    cell: ({ state, remedy }) =>
      state === NetworkPathState.OK ? (
        <Badge tone="good" label="Reachable" />
      ) : (
        <>
          <Badge tone="bad" label={sentenceCase(NetworkPathState[state])} />
          <small>{capitalize(remedy)}</small>
        </>
      ),
  },
  {
    title: "Latency",
    kind: "number",
    sortKey: ({ latency }) => latency && Number(latency.seconds) + latency.nanos / 1e9,
    cell: ({ latency }) => latency && formatLatency(Number(latency.seconds) + latency.nanos / 1e9),
  },
  { title: "MTU", kind: "number", cell: ({ mtu }) => mtu || null },
  {
    title: "Last handshake",
    cell: ({ encrypted, lastHandshake }) => {
      if (!encrypted) return "Not encrypted";
      return lastHandshake ? <Time value={lastHandshake} /> : "Never";
    },
  },
];

/** Probes the paths between nodes on request, and lists the broken paths first. */
export function NetworkCheck() {
  const [result, setResult] = useState<CheckNetworkResponse>();
  const { busy, error, run } = useAction();
  const check = () => run(async () => setResult(await api.stats.checkNetwork({})));
  const empty = (
    <Empty icon={ActivityIcon} title={result ? "No paths to test" : "Not checked yet"}>
      The check sends probes between ready nodes, through the overlay network.
    </Empty>
  );
  return (
    <>
      <Notices tone="bad" messages={[error, ...(result?.firewallErrors ?? [])]} />
      <MissingNodes errors={result?.nodeErrors ?? []} />
      <Card
        title="Paths between nodes"
        actions={
          <Button icon={ActivityIcon} busy={busy} onClick={check}>
            Check paths
          </Button>
        }
      >
        <Table
          rows={[...(result?.paths ?? [])].sort((left, right) => right.state - left.state)}
          columns={COLUMNS}
          rowKey={({ sourceId, targetId }) => `${sourceId} ${targetId}`}
          searchText={({ sourceName, targetName }) => `${sourceName} ${targetName}`}
          empty={empty}
        />
      </Card>
    </>
  );
}
