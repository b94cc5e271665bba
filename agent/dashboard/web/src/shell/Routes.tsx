import { Route, Switch } from "wouter-preact";
import { isAdmin } from "@/state/user";
import { lazy } from "@/ui/lazy";
import { NotFound } from "@/ui/Page";
import { DeployPage } from "@/views/deploy/DeployPage";
import { EventsPage } from "@/views/events/EventsPage";
import { IngressPage } from "@/views/ingress/IngressPage";
import { NetworkPage } from "@/views/networks/NetworkPage";
import { NetworksPage } from "@/views/networks/NetworksPage";
import { OverviewPage } from "@/views/overview/OverviewPage";
import { ConfigsPage, SecretsPage } from "@/views/payloads/pages";
import { ServicePage } from "@/views/services/ServicePage";
import { ServicesPage } from "@/views/services/ServicesPage";
import { StackPage } from "@/views/stacks/StackPage";
import { StacksPage } from "@/views/stacks/StacksPage";
import { TaskPage } from "@/views/tasks/TaskPage";
import { TokensPage } from "@/views/tokens/TokensPage";

const AlertsPage = lazy(async () => (await import("@/views/alerts/AlertsPage")).AlertsPage);
const ContainerPage = lazy(async () => (await import("@/views/containers/pages")).ContainerPage);
const ContainersPage = lazy(async () => (await import("@/views/containers/pages")).ContainersPage);
const ImagesPage = lazy(async () => (await import("@/views/images/ImagesPage")).ImagesPage);
const NodePage = lazy(async () => (await import("@/views/nodes/NodePage")).NodePage);
const NodesPage = lazy(async () => (await import("@/views/nodes/NodesPage")).NodesPage);
const RegistriesPage = lazy(
  async () => (await import("@/views/registries/RegistriesPage")).RegistriesPage,
);
const TeamPage = lazy(async () => (await import("@/views/team/TeamPage")).TeamPage);
const AccountPage = lazy(async () => (await import("@/views/team/AccountPage")).AccountPage);

const BackupsPage = lazy(async () => (await import("@/views/backups/BackupsPage")).BackupsPage);
const FilesPage = lazy(async () => (await import("@/views/volumes/FilesPage")).FilesPage);
const VolumePage = lazy(async () => (await import("@/views/volumes/VolumePage")).VolumePage);
const VolumesPage = lazy(async () => (await import("@/views/volumes/VolumesPage")).VolumesPage);

export function Routes() {
  return (
    <Switch>
      <Route path="/" component={OverviewPage} />
      <Route path="/alerts/:tab?">{(params) => <AlertsPage {...params} />}</Route>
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
