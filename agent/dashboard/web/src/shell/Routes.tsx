import { Route, Switch } from "wouter-preact";
import { isAdmin } from "@/state/user";
import { NotFound } from "@/ui/Page";
import { AlertsPage } from "@/views/alerts/AlertsPage";
import { DeployPage } from "@/views/deploy/DeployPage";
import { EventsPage } from "@/views/events/EventsPage";
import { ImagesPage } from "@/views/images/ImagesPage";
import { IngressPage } from "@/views/ingress/IngressPage";
import { NetworkPage } from "@/views/networks/NetworkPage";
import { NetworksPage } from "@/views/networks/NetworksPage";
import { NodePage } from "@/views/nodes/NodePage";
import { NodesPage } from "@/views/nodes/NodesPage";
import { OverviewPage } from "@/views/overview/OverviewPage";
import { ConfigsPage, SecretsPage } from "@/views/payloads/pages";
import { ServicePage } from "@/views/services/ServicePage";
import { ServicesPage } from "@/views/services/ServicesPage";
import { StackPage } from "@/views/stacks/StackPage";
import { StacksPage } from "@/views/stacks/StacksPage";
import { TaskPage } from "@/views/tasks/TaskPage";
import { TokensPage } from "@/views/tokens/TokensPage";
import { VolumePage } from "@/views/volumes/VolumePage";
import { VolumesPage } from "@/views/volumes/VolumesPage";

export function Routes() {
  return (
    <Switch>
      <Route path="/" component={OverviewPage} />
      <Route path="/alerts" component={AlertsPage} />
      <Route path="/events" component={EventsPage} />
      <Route path="/stacks" component={StacksPage} />
      <Route path="/stacks/:name/:tab?">
        {(params) => <StackPage key={params.name} {...params} />}
      </Route>
      <Route path="/deploy/:stack?">
        {(params) => <DeployPage key={params.stack} {...params} />}
      </Route>
      <Route path="/services" component={ServicesPage} />
      <Route path="/services/:name/:tab?">
        {(params) => <ServicePage key={params.name} {...params} />}
      </Route>
      <Route path="/tasks/:id/:tab?">{(params) => <TaskPage key={params.id} {...params} />}</Route>
      <Route path="/ingress" component={IngressPage} />
      <Route path="/nodes" component={NodesPage} />
      <Route path="/nodes/:name/:tab?">
        {(params) => <NodePage key={params.name} {...params} />}
      </Route>
      <Route path="/volumes/:id">{(params) => <VolumePage key={params.id} {...params} />}</Route>
      <Route path="/volumes" component={VolumesPage} />
      <Route path="/networks" component={NetworksPage} />
      <Route path="/networks/:name">
        {(params) => <NetworkPage key={params.name} {...params} />}
      </Route>
      <Route path="/images" component={ImagesPage} />
      <Route path="/secrets" component={SecretsPage} />
      <Route path="/configs" component={ConfigsPage} />
      {isAdmin() && <Route path="/tokens" component={TokensPage} />}
      <Route>
        <NotFound what="This page" />
      </Route>
    </Switch>
  );
}
