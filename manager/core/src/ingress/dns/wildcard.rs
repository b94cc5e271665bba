//! Wildcard certificates that belong to a DNS provider, so that no stack claims their hosts. A
//! proxy serves a wildcard certificate for each matching host that has no certificate of its own.

use std::time::Duration;

use shoal_proto::api::time::system_time;
use shoal_proto::v1::{CertificateStatus, DnsProvider, HttpRoute, RouteTls};

use super::{DnsError, admits, provider_for, providers};
use crate::ingress::certificates::Attempt;
use crate::store::{Certificate, Store};

/// How long before the expiry of a wildcard that cannot be renewed its hosts order their own
/// certificates. A brief outage of the provider must not cause an order per host.
const FALLBACK_PERIOD: Duration = Duration::from_secs(3 * 24 * 3600);

fn covers(wildcard: &str, host: &str) -> bool {
    host.split_once('.').is_some_and(|(_, domain)| wildcard.strip_prefix("*.") == Some(domain))
}

/// Returns the shared wildcard that matches `host`, with its provider.
pub(crate) fn find<'a>(store: &'a Store, host: &str) -> Option<(&'a DnsProvider, &'a str)> {
    providers(store).find_map(|provider| {
        Some((
            provider,
            provider.wildcards.iter().find(|wildcard| covers(wildcard, host))?.as_str(),
        ))
    })
}

/// Returns whether a shared wildcard matches `host`, and its provider admits the stack `owner`.
pub(crate) fn serves(store: &Store, host: &str, owner: &str) -> bool {
    find(store, host).is_some_and(|(provider, _)| admits(provider, owner))
}

/// Returns whether an ACME host of `owner` uses a shared wildcard instead of its own certificate.
pub(crate) fn is_used_by(store: &Store, host: &str, owner: &str) -> bool {
    let Some((provider, wildcard)) = find(store, host) else { return false };
    if host == wildcard {
        return true;
    }
    if !admits(provider, owner) {
        return false;
    }

    let has_own = store.certificate_by_host(host).is_some_and(|own| own.pem.is_some());
    let wildcard_record = store.certificate_by_host(wildcard).filter(|record| !record.unused);
    match wildcard_record.map(|record| &record.status) {
        // An older wildcard route has brought its own certificate.
        Some(status) if status.tls() != RouteTls::Acme => false,
        Some(status) if !status.dns_provider.is_empty() => !is_running_out(status),
        Some(status) if status.failures > 0 => false,
        _ => !has_own,
    }
}

fn is_running_out(status: &CertificateStatus) -> bool {
    let times = status.next_attempt.as_ref().zip(status.not_after.as_ref());
    status.failures > 0
        && times.is_some_and(|(retry, end)| system_time(retry) + FALLBACK_PERIOD > system_time(end))
}

/// Returns whether a wildcard that is no longer wanted serves a host whose own order is pending.
pub(crate) fn stands_in<'a>(
    store: &Store,
    wildcard: &Certificate,
    mut wanted: impl Iterator<Item = &'a Attempt>,
) -> bool {
    wildcard.pem.is_some()
        && wanted.any(|Attempt { host, .. }| {
            covers(&wildcard.status.host, host)
                && store.certificate_by_host(host).is_none_or(|own| own.unused || own.pem.is_none())
        })
}

/// Checks a route that `owner` deploys against the state before the deploy. An existing route
/// remains deployable after a change of the providers.
pub(crate) fn check_route(store: &Store, owner: &str, route: &HttpRoute) -> Result<(), DnsError> {
    let (host, tls) = (route.host.as_str(), route.tls());
    let is_wildcard = host.starts_with('*');
    let error = match (find(store, host), tls) {
        (Some((provider, _)), RouteTls::Internal | RouteTls::Secret) if is_wildcard => {
            DnsError::SharedWildcard(provider.name.clone())
        }
        // A client can request any route over a connection that has the wildcard certificate.
        (Some((provider, _)), _) if !admits(provider, owner) => {
            DnsError::NotAllowed(provider.name.clone())
        }
        (None, RouteTls::Acme) if is_wildcard && provider_for(store, host, owner).is_none() => {
            DnsError::NoProvider
        }
        _ => return Ok(()),
    };

    let services = store.routed_services().filter(|service| store.host_owner(service) == owner);
    let mut routes = services.flat_map(|service| service.routes());
    let exists = routes.any(|old| old.host == host && (!is_wildcard || old.tls() == tls));
    if exists { Ok(()) } else { Err(error) }
}

/// Checks that new settings put no further route of an excluded stack below a shared wildcard.
pub(super) fn check_provider(store: &Store, new: &DnsProvider) -> Result<(), DnsError> {
    for service in store.routed_services() {
        let owner = store.host_owner(service);
        for HttpRoute { host, .. } in service.routes() {
            if !admits(new, owner)
                && new.wildcards.iter().any(|wildcard| covers(wildcard, host))
                && find(store, host).is_none_or(|(old, _)| admits(old, owner))
            {
                return Err(DnsError::ForeignRoute(owner.to_owned(), host.clone()));
            }
        }
    }
    Ok(())
}
