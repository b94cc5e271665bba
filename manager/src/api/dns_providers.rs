//! The calls of the `Ingress` service that manage DNS providers.

use futures_util::future::join_all;
use shoal_core::ingress::dns::{self, DnsError, challenges};
use shoal_core::store::Store;
use shoal_proto::v1::{ListDnsProvidersResponse, RemoveDnsProviderRequest, SetDnsProviderRequest};
use tonic::Status;

use super::Api;
use crate::certificates::dns::{check, validate};

/// Maximum number of zones that are checked at once.
const MAX_CHECKS: usize = 8;

pub(super) fn list(store: &Store) -> ListDnsProvidersResponse {
    let wildcards = dns::providers(store).flat_map(|provider| &provider.wildcards);
    let errors = wildcards.filter_map(|host| {
        let error = &store.certificate_by_host(host)?.status.error;
        (!error.is_empty()).then(|| (host.clone(), error.clone()))
    });
    ListDnsProvidersResponse {
        providers: dns::providers(store).cloned().collect(),
        records: challenges::list(store),
        wildcard_errors: errors.collect(),
    }
}

pub(super) async fn set(api: &Api, request: &SetDnsProviderRequest) -> Result<(), Status> {
    let store = api.store().await?;
    let account = dns::requested(&store, request).map_err(to_status)?;
    validate(&account).map_err(|error| Status::invalid_argument(error.to_string()))?;
    let checked = account.provider.clone().filter(|_| !request.skip_check).unwrap_or_default();
    for zones in checked.zones.chunks(MAX_CHECKS) {
        let checks: Vec<_> = zones.iter().map(|zone| check(&store, &account, zone)).collect();
        let results = join_all(checks).await;
        for (zone, result) in zones.iter().zip(results) {
            result.map_err(|error| {
                Status::failed_precondition(format!(
                    "the DNS provider failed the check for {zone}: {error}. To store it anyway, \
                     use --skip-check"
                ))
            })?;
        }
    }
    api.change(|store, context, changes| {
        dns::set(store, request, context, changes).map_err(to_status)
    })
    .await?;
    Ok(())
}

pub(super) async fn remove(api: &Api, request: &RemoveDnsProviderRequest) -> Result<(), Status> {
    api.change(|store, context, changes| {
        dns::remove(store, &request.name, request.force, context, changes).map_err(to_status)
    })
    .await?;
    Ok(())
}

fn to_status(error: DnsError) -> Status {
    let message = error.to_string();
    match error {
        DnsError::Invalid(_) | DnsError::CredentialsNeeded => Status::invalid_argument(message),
        DnsError::Exists(_) => Status::already_exists(message),
        DnsError::NotFound(_) => Status::not_found(message),
        _ => Status::failed_precondition(message),
    }
}
