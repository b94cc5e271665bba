// All pages except the overview. They load together, on demand.

import { Route, Switch } from "wouter-preact";
import { canDeploy, isAdmin } from "@/state/user";
import { lazy } from "@/ui/lazy";
import { NotFound } from "@/ui/Page";
import { AlertsPage } from "@/views/alerts/AlertsPage";
import { BackupsPage } from "@/views/backups/BackupsPage";
import { ContainerPage, ContainersPage } from "@/views/containers/pages";
import { DeployPage } from "@/views/deploy/DeployPage";
import { EventsPage } from "@/views/events/EventsPage";
import { ImagesPage } from "@/views/images/ImagesPage";
import { IngressPage } from "@/views/ingress/IngressPage";
import { NetworkPage } from "@/views/networks/NetworkPage";
import { NetworksPage } from "@/views/networks/NetworksPage";
import { NodePage } from "@/views/nodes/NodePage";
import { NodesPage } from "@/views/nodes/NodesPage";
import { ConfigsPage, SecretsPage } from "@/views/payloads/pages";
import { RegistriesPage } from "@/views/registries/RegistriesPage";
import { ServicePage } from "@/views/services/ServicePage";
import { ServicesPage } from "@/views/services/ServicesPage";
import { StackPage } from "@/views/stacks/StackPage";
import { StacksPage } from "@/views/stacks/StacksPage";
import { TaskPage } from "@/views/tasks/TaskPage";
import { AccountPage } from "@/views/team/AccountPage";
import { TeamPage } from "@/views/team/TeamPage";
import { TokensPage } from "@/views/tokens/TokensPage";
import { FilesPage } from "@/views/volumes/FilesPage";
import { VolumePage } from "@/views/volumes/VolumePage";
import { VolumesPage } from "@/views/volumes/VolumesPage";

const CatalogPage = lazy(async () => (await import("@/views/catalog/CatalogPage")).CatalogPage);

export function Routes() {
  return (
    <Switch>
      <Route path="/alerts/:tab?">{(params) => <AlertsPage {...params} />}</Route>
      <Route path="/events" component={EventsPage} />
      <Route path="/stacks" component={StacksPage} />
      <Route path="/stacks/:name/:tab?">
        {(params) => <StackPage key={params.name} {...params} />}
      </Route>
      <Route path="/deploy/:stack?">
        {(params) => <DeployPage key={params.stack} {...params} />}
      </Route>
      {canDeploy() && (
        <Route path="/catalog/:name?">{(params) => <CatalogPage {...params} />}</Route>
      )}
      <Route path="/services" component={ServicesPage} />
      <Route path="/services/:name/:tab?">
        {(params) => <ServicePage key={params.name} {...params} />}
      </Route>
      <Route path="/tasks/:id/:tab?">{(params) => <TaskPage key={params.id} {...params} />}</Route>
      <Route path="/containers" component={ContainersPage} />
      <Route path="/containers/:node/:name/:tab?">
        {(params) => <ContainerPage {...params} />}
      </Route>
      <Route path="/ingress" component={IngressPage} />
      <Route path="/nodes" component={NodesPage} />
      <Route path="/nodes/:name/:tab?">
        {(params) => <NodePage key={params.name} {...params} />}
      </Route>
      <Route path="/volumes/:id">{(params) => <VolumePage key={params.id} {...params} />}</Route>
      <Route path="/volumes/:name/files/:node">{(params) => <FilesPage {...params} />}</Route>
      <Route path="/backups" component={BackupsPage} />
      <Route path="/volumes" component={VolumesPage} />
      <Route path="/networks" component={NetworksPage} />
      <Route path="/networks/:name">
        {(params) => <NetworkPage key={params.name} {...params} />}
      </Route>
      <Route path="/images" component={ImagesPage} />
      {isAdmin() && <Route path="/registries" component={RegistriesPage} />}
      <Route path="/secrets" component={SecretsPage} />
      <Route path="/configs" component={ConfigsPage} />
      <Route path="/account" component={AccountPage} />
      {isAdmin() && <Route path="/team/:tab?">{(params) => <TeamPage {...params} />}</Route>}
      {isAdmin() && <Route path="/tokens" component={TokensPage} />}
      <Route>
        <NotFound what="This page" />
      </Route>
    </Switch>
  );
}
