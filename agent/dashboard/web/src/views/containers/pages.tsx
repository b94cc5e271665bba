import type { ContainerSummary } from "@/generated";
import { formatPort, shortId, shortImage } from "@/model/format";
import { paths } from "@/model/paths";
import { canReadLogs } from "@/state/user";
import { Labels, Tags } from "@/ui/Badge";
import { Properties, Property } from "@/ui/Card";
import { NotFound, Page } from "@/ui/Page";
import { Loaded, Notices } from "@/ui/states";
import { Tabs } from "@/ui/Tabs";
import { NodeLink, Time } from "@/ui/text";
import { LogViewer } from "@/views/logs/LogViewer";
import { ContainerTable, containerStatus } from "./ContainerTable";
import { useStandaloneContainers } from "./query";

export function ContainersPage() {
  return (
    <Page
      title="Containers"
      description="Standalone containers, which belong to no service and stay on their node."
    >
      <ContainerTable />
    </Page>
  );
}

export function ContainerPage({ node, name, tab }: { node: string; name: string; tab?: string }) {
  const query = useStandaloneContainers(node);
  const container = query.data?.containers.find((candidate) => candidate.name === name);
  if (query.data && !container) return <NotFound what={`Container ${name}`} />;
  return (
    <Page
      title={name}
      parent={{ label: "Containers", href: "/containers" }}
      status={container && containerStatus(container)}
    >
      <Loaded query={{ ...query, data: container }}>
        {(found) => (
          <Tabs
            base={paths.container(node, name)}
            selected={tab}
            tabs={{
              Overview: <ContainerProperties container={found} />,
              Logs: canReadLogs("") && (
                <LogViewer
                  // The log stream ends with the process.
                  key={found.state?.startedAt?.seconds}
                  name={name}
                  source={{ container: name, node }}
                />
              ),
            }}
          />
        )}
      </Loaded>
    </Page>
  );
}

function ContainerProperties({ container }: { container: ContainerSummary }) {
  const { state, mounts } = container;
  return (
    <>
      <Notices tone="bad" messages={[state?.error]} />
      <Properties stacked>
        <Property name="ID">
          <code>{shortId(container.id)}</code>
        </Property>
        <Property name="Node">
          <NodeLink id={container.nodeId} />
        </Property>
        <Property name="Image">{shortImage(container.image)}</Property>
        <Property name="Command">
          <Tags values={container.command.length ? [container.command.join(" ")] : []} />
        </Property>
        <Property name="Started">
          <Time value={state?.startedAt} />
        </Property>
        <Property name="Restarts">{state?.restartCount}</Property>
        <Property name="Ports">
          <Tags values={container.ports.map(formatPort)} />
        </Property>
        <Property name="Networks">
          <Tags values={container.networks} />
        </Property>
        <Property name="Mounts">
          <Tags
            values={mounts.map(
              ({ name, source, type, target }) => `${name || source || type}:${target}`,
            )}
          />
        </Property>
        <Property name="Labels">
          <Labels labels={container.labels} />
        </Property>
      </Properties>
    </>
  );
}
