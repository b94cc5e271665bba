import { cluster } from "@/state/cluster";
import { Card } from "@/ui/Card";
import { Page } from "@/ui/Page";
import { DeployButton } from "@/views/deploy/DeployButton";
import { ServiceTable } from "./ServiceTable";

export function ServicesPage() {
  return (
    <Page
      title="Services"
      description="All services and jobs in the cluster."
      actions={<DeployButton />}
    >
      <Card>
        <ServiceTable services={cluster.services.list} />
      </Card>
    </Page>
  );
}
