import { StethoscopeIcon } from "lucide-preact";
import { useState } from "preact/hooks";
import { api } from "@/api/client";
import { useAction } from "@/api/hooks";
import { type CheckNodesResponse, type Finding, FindingSeverity, type Node } from "@/generated";
import { capitalize } from "@/model/format";
import { isAdmin } from "@/state/user";
import { Badge } from "@/ui/Badge";
import { Button } from "@/ui/Button";
import { Card } from "@/ui/Card";
import { Empty, MissingNodes, Notices } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { Message } from "@/ui/text";

const COLUMNS: Column<Finding>[] = [
  {
    title: "Severity",
    sortKey: ({ severity }) => severity,
    cell: ({ severity }) => {
      if (severity === FindingSeverity.ERROR) return <Badge tone="bad" label="Error" />;
      if (severity === FindingSeverity.WARNING) return <Badge tone="warning" label="Warning" />;
      return <Badge tone="neutral" label="Note" />;
    },
  },
  { title: "Problem", kind: "text", cell: ({ problem }) => capitalize(problem) },
  {
    title: "Fix",
    kind: "text",
    cell: (finding) => <Message text={capitalize(finding.fix)} remedies={finding.remedies} />,
  },
];

/** Lists the findings that a node reports, or those of a full check once an admin has run it. */
export function NodeFindings({ node }: { node: Node }) {
  const [result, setResult] = useState<CheckNodesResponse>();
  const { busy, error, run } = useAction();
  const check = () => run(async () => setResult(await api.stats.checkNodes({ node: node.id })));
  const checked = result?.nodes[0];
  const empty = (
    <Empty icon={StethoscopeIcon} title={checked ? "All checks passed" : "No problems reported"}>
      A full check also tests the clock and a connection between two containers.
    </Empty>
  );
  return (
    <>
      <Notices tone="bad" messages={[error]} />
      <MissingNodes errors={result?.nodeErrors ?? []} />
      <Card
        title={checked ? "Result of the check" : "Reported by the node"}
        actions={
          isAdmin() && (
            <Button icon={StethoscopeIcon} busy={busy} onClick={check}>
              Check host
            </Button>
          )
        }
      >
        <Table
          rows={checked?.findings ?? node.status?.warnings?.findings ?? []}
          columns={COLUMNS}
          rowKey={({ problem }) => problem}
          empty={empty}
        />
      </Card>
    </>
  );
}
