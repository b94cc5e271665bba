//! The `Ingress` service.

use shoal_core::ingress::dashboard::DomainError;
use shoal_core::ingress::{self, IngressError, certificates, dashboard};
use shoal_core::rules::{host_firewall, lookup};
use shoal_proto::StatusExt as _;
use shoal_proto::v1::ingress_server::Ingress;
use shoal_proto::v1::{
    GetIngressRequest, GetIngressResponse, KeyPairPem, ListDnsProvidersRequest,
    ListDnsProvidersResponse, ListRoutesRequest, ListRoutesResponse, RemedyKind,
    RemoveDnsProviderRequest, RemoveDnsProviderResponse, RenewHostRequest, RenewHostResponse,
    SetDashboardDomainRequest, SetDashboardDomainResponse, SetDnsProviderRequest,
    SetDnsProviderResponse, SetMaintenanceRequest, SetMaintenanceResponse, ShareHostRequest,
    ShareHostResponse, UpdateIngressRequest, UpdateIngressResponse,
};
use tonic::{Request, Response, Status};

use super::Api;
use super::error::not_found;
use crate::certificates::{acme, is_valid_for};

#[tonic::async_trait]
impl Ingress for Api {
    async fn list_routes(
        &self,
        request: Request<ListRoutesRequest>,
    ) -> Result<Response<ListRoutesResponse>, Status> {
        let store = self.store_for(&request).await?;
        let stack = match request.get_ref().stack.as_str() {
            "" => None,
            name => Some(lookup::stack(&store, name).map_err(not_found)?.id),
        };

        let ports = ingress::settings(&store).ports().map(|port| format!("{port}/tcp"));
        let node_errors = shoal_core::rules::edge::nodes(&store).filter_map(|node| {
            let reported = &node.status.warnings.as_ref()?.ingress;
            let blocked = ports.iter().find_map(|port| host_firewall::blocking(node, port));
            let blocked = blocked.map(|finding| finding.summary());
            let error = if reported.is_empty() { blocked? } else { reported.clone() };
            Some((node.spec.name.clone(), error))
        });

        let routes = ingress::list_routes(&store, stack);
        let node_errors = node_errors.collect();
        let edge_nodes = shoal_core::rules::edge::summary(&store);
        Ok(Response::new(ListRoutesResponse { routes, node_errors, edge_nodes }))
    }

    async fn check_route(
        &self,
        request: Request<shoal_proto::v1::CheckRouteRequest>,
    ) -> Result<Response<shoal_proto::v1::CheckRouteResponse>, Status> {
        let store = self.store_for(&request).await?;
        Ok(Response::new(self.run_route_check(&store, request.get_ref()).await?))
    }

    async fn get_ingress(
        &self,
        request: Request<GetIngressRequest>,
    ) -> Result<Response<GetIngressResponse>, Status> {
        let store = self.store_for(&request).await?;
        let state = ingress::state(&store).cloned().unwrap_or_default();
        Ok(Response::new(GetIngressResponse {
            settings: Some(ingress::settings(&store)),
            acme: Some(ingress::acme_settings(&store)),
            addresses: shoal_core::ingress::floating_address::statuses(&store),
            has_address_webhook: state.address_webhook.is_some(),
            dashboard: dashboard::status(&store),
            next_dashboard: dashboard::next_status(&store),
            public_url: dashboard::public_url(&store).unwrap_or_default(),
            dashboard_allow: state.dashboard_allow,
            shared_hosts: state.shared_hosts,
            internal_ca_pem: state.internal_ca.unwrap_or_default().chain,
        }))
    }

    async fn update_ingress(
        &self,
        request: Request<UpdateIngressRequest>,
    ) -> Result<Response<UpdateIngressResponse>, Status> {
        let UpdateIngressRequest { mut settings, acme, addresses } = request.into_inner();
        if let Some(settings) = &mut settings {
            settings.address_assignments.clear();
            settings.dashboard = None;
        }
        let checked = acme.iter().try_for_each(acme::check_settings);
        checked.map_err(|error| Status::invalid_argument(error.to_string()))?;
        self.change(|store, context, changes| {
            ingress::update(store, settings.clone(), acme.clone(), context, changes)
                .map_err(to_status)
        })
        .await?;
        if let Some(addresses) = &addresses {
            self.update_addresses(addresses).await?;
        }
        Ok(Response::new(UpdateIngressResponse {}))
    }

    async fn set_maintenance(
        &self,
        request: Request<SetMaintenanceRequest>,
    ) -> Result<Response<SetMaintenanceResponse>, Status> {
        self.change_maintenance(request.get_ref()).await.map(Response::new)
    }

    async fn set_dashboard_domain(
        &self,
        request: Request<SetDashboardDomainRequest>,
    ) -> Result<Response<SetDashboardDomainResponse>, Status> {
        let request = request.get_ref();
        let changed = self.change(|store, context, changes| {
            let covers = |pem: &KeyPairPem| is_valid_for(pem, &request.host);
            dashboard::set(store, request, &covers, context, changes).map_err(to_status)?;
            // A client of the Unix socket has no IP address.
            if let Some(client) = self.author().and_then(|author| author.address.parse().ok()) {
                dashboard::allow::check_sender(store, request, client)
                    .map_err(|error| to_status(error.into()))?;
            }
            Ok(store.dashboard_domain().is_none())
        });
        let (had_no_domain, store) = changed.await?;

        // Changing an existing domain may disconnect the caller, so that response must not wait.
        if had_no_domain {
            let applied = self.shared.dispatcher.applied_by_all(store.version());
            // Slow nodes open their ports later.
            let _ = tokio::time::timeout(super::maintenance::APPLY_TIMEOUT, applied).await;
        }
        Ok(Response::new(SetDashboardDomainResponse {}))
    }

    async fn share_host(
        &self,
        request: Request<ShareHostRequest>,
    ) -> Result<Response<ShareHostResponse>, Status> {
        let ShareHostRequest { host, stacks } = request.get_ref();
        let shared = self.change(|store, context, changes| {
            ingress::share(store, host, stacks, context, changes).map_err(to_status)
        });
        Ok(Response::new(ShareHostResponse { stacks: shared.await?.0 }))
    }

    async fn list_dns_providers(
        &self,
        request: Request<ListDnsProvidersRequest>,
    ) -> Result<Response<ListDnsProvidersResponse>, Status> {
        Ok(Response::new(super::dns_providers::list(&self.store_for(&request).await?)))
    }

    async fn set_dns_provider(
        &self,
        request: Request<SetDnsProviderRequest>,
    ) -> Result<Response<SetDnsProviderResponse>, Status> {
        super::dns_providers::set(self, request.get_ref()).await?;
        Ok(Response::new(SetDnsProviderResponse {}))
    }

    async fn remove_dns_provider(
        &self,
        request: Request<RemoveDnsProviderRequest>,
    ) -> Result<Response<RemoveDnsProviderResponse>, Status> {
        super::dns_providers::remove(self, request.get_ref()).await?;
        Ok(Response::new(RemoveDnsProviderResponse {}))
    }

    async fn renew_host(
        &self,
        request: Request<RenewHostRequest>,
    ) -> Result<Response<RenewHostResponse>, Status> {
        let host = &request.get_ref().host;
        self.change(|store, context, changes| {
            certificates::renew_now(store, host, context, changes).map_err(to_status)
        })
        .await?;
        Ok(Response::new(RenewHostResponse {}))
    }
}

fn to_status(error: IngressError) -> Status {
    let message = error.to_string();
    match error {
        IngressError::Invalid(_) | IngressError::StackName(_) => Status::invalid_argument(message),
        IngressError::Domain(DomainError::PortReserved { stack, .. }) => {
            Status::failed_precondition(message).with_action(RemedyKind::ReleaseReservation, &stack)
        }
        IngressError::PortTaken { .. }
        | IngressError::Domain(_)
        | IngressError::DashboardHost(_)
        | IngressError::NoTrustedProxy => Status::failed_precondition(message),
        IngressError::UnknownHost(_) => Status::not_found(message),
    }
}
