import { GlobeIcon } from "lucide-preact";
import { Card } from "@/ui/Card";
import { Page } from "@/ui/Page";
import { Empty, Loaded, Notice } from "@/ui/states";
import { AddDomainButton } from "@/views/source/forms";
import { InternalCaButton, RequestedRouteCheck } from "./actions";
import { Certificates } from "./Certificates";
import { DashboardDomain } from "./DashboardDomain";
import { FloatingAddresses } from "./FloatingAddresses";
import { LoadBalancer } from "./LoadBalancer";
import { RouteTable, useRoutes } from "./RouteTable";

export function IngressPage() {
  const query = useRoutes();
  const edge = query.data?.edgeNodes;
  const servers = edge
    ? `the edge nodes (${edge.constraints.join(" and ")}): ${edge.ready} of ${edge.total} ready`
    : "every node";
  return (
    <Page
      title="Ingress"
      description={`HTTP and HTTPS routes, served by ${servers}.`}
      actions={
        <>
          <InternalCaButton />
          <AddDomainButton />
        </>
      }
    >
      <RequestedRouteCheck />
      <Loaded query={query}>
        {({ routes, nodeErrors }) => (
          <>
            {[...Map.groupBy(Object.keys(nodeErrors), (node) => nodeErrors[node])].map(
              ([error, nodes]) => (
                <Notice
                  key={error}
                  tone="bad"
                  title={`Routes are not served on ${nodes.join(", ")}`}
                >
                  {error}
                </Notice>
              ),
            )}
            <Card title="Routes">
              {routes.length > 0 ? (
                <RouteTable routes={routes} />
              ) : (
                <Empty icon={GlobeIcon} title="No routes yet">
                  Add a domain to serve a service over HTTPS.
                </Empty>
              )}
            </Card>
            <FloatingAddresses />
            <Certificates routes={routes} />
          </>
        )}
      </Loaded>
      <DashboardDomain />
      <LoadBalancer />
    </Page>
  );
}
