//! The DNS providers for the ACME DNS-01 challenge, and the hosts and stacks that may use them.

pub mod challenges;
pub(crate) mod wildcard;

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_proto::api::time::std_duration;
use shoal_proto::spec::route::{RouteError, check_host};
use shoal_proto::text::wildcard::matches;
use shoal_proto::v1::{DnsAccount, DnsProvider, RouteTls, SetDnsProviderRequest};

use super::{certificates, edit_state, state};
use crate::clock_random::Context;
use crate::rules::name::is_name;
use crate::store::{Changes, Store};

/// Maximum number of providers.
const MAX_PROVIDERS: usize = 100;
const MAX_WAIT: Duration = Duration::from_secs(3600);
const MAX_LISTED_HOSTS: usize = 5;
/// Maximum number of failed orders that new settings retry, which bounds the size of a Raft entry.
const MAX_RETRIES: usize = 100;

/// The reason why a provider cannot be changed, or does not allow a route.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DnsError {
    /// A setting is invalid.
    #[error(transparent)]
    Invalid(#[from] RouteError),
    /// The name is taken.
    #[error("DNS provider {0} already exists; change it with \"ctl ingress dns update\"")]
    Exists(String),
    /// There is no provider with the name.
    #[error("no such DNS provider: {0}")]
    NotFound(String),
    /// The stored credentials would be sent to another server.
    #[error("a new endpoint or type needs the credentials again; add --credentials")]
    CredentialsNeeded,
    /// The listed hosts would lose their provider.
    #[error(
        "the certificates of {0} depend on this DNS provider; without it, Shoal cannot renew \
         wildcards, or hosts that the CA cannot reach on port 80. Add another provider first, or \
         use --force"
    )]
    InUse(String),
    /// No provider can validate a wildcard route.
    #[error(
        "an ACME certificate for a wildcard host needs a DNS provider that this stack may use; an \
         admin can add one with \"ctl ingress dns add\". Otherwise, set tls to internal, none or \
         {{secret: NAME}}"
    )]
    NoProvider,
    /// The route would be served with the wildcard certificate of the named provider.
    #[error(
        "the host is covered by a wildcard certificate that this stack may not use; an admin can \
         allow it with \"ctl ingress dns update {0} --stack-add STACK\""
    )]
    NotAllowed(String),
    /// An existing route of a stack that is not admitted could be served with a shared wildcard.
    #[error(
        "{0} routes {1}, and could be served with the wildcard certificate although it is not \
         among the provider's stacks; remove that route or allow the stack, or use --force"
    )]
    ForeignRoute(String, String),
    /// The route would replace the wildcard certificate of the named provider.
    #[error("DNS provider {0} has a shared certificate for this wildcard; set tls to acme")]
    SharedWildcard(String),
}

fn accounts(store: &Store) -> &[DnsAccount] {
    state(store).map(|state| state.dns_accounts.as_slice()).unwrap_or_default()
}

fn name_of(account: &DnsAccount) -> &str {
    account.provider.as_ref().map_or("", |provider| &provider.name)
}

/// Returns the named provider with its credentials.
#[must_use]
pub fn account<'a>(store: &'a Store, name: &str) -> Option<&'a DnsAccount> {
    accounts(store).iter().find(|account| name_of(account) == name)
}

/// Returns the providers, ordered by name.
pub fn providers(store: &Store) -> impl Iterator<Item = &DnsProvider> {
    accounts(store).iter().filter_map(|account| account.provider.as_ref())
}

/// Returns the length of the provider's longest zone that contains `name`.
fn zone_len(provider: &DnsProvider, name: &str) -> Option<usize> {
    let contains = |zone: &&String| {
        name.strip_suffix(zone.as_str()).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    provider.zones.iter().filter(contains).map(String::len).max()
}

/// Returns whether `owner`, a stack or a service outside a stack, may use the provider.
fn admits(provider: &DnsProvider, owner: &str) -> bool {
    provider.stacks.is_empty() || provider.stacks.iter().any(|pattern| matches(pattern, owner))
}

/// Returns the providers with the longest zone that contains `name`.
fn closest<'a>(accounts: &'a [DnsAccount], name: &str) -> Vec<&'a DnsProvider> {
    let all = accounts.iter().filter_map(|account| account.provider.as_ref());
    let longest = all.clone().filter_map(|provider| zone_len(provider, name)).max();
    all.filter(|provider| longest.is_some() && zone_len(provider, name) == longest).collect()
}

/// Returns the provider that validates `host` for `owner`, a stack or a service outside a stack.
#[must_use]
pub fn provider_for<'a>(store: &'a Store, host: &str, owner: &str) -> Option<&'a DnsProvider> {
    closest(accounts(store), host).into_iter().find(|provider| admits(provider, owner))
}

/// Returns the provider that validates a host of the cluster itself, whichever stacks it admits.
#[must_use]
pub fn any_provider_for<'a>(store: &'a Store, host: &str) -> Option<&'a DnsProvider> {
    closest(accounts(store), host).first().copied()
}

/// Returns the account that writes the TXT record `name` of a challenge for the account `own`. A
/// CNAME record may have redirected the challenge to another provider's zone. Returns `None` if
/// that provider excludes a stack that `own` admits, because the stack's users may control the
/// CNAME record.
#[must_use]
pub fn writer<'a>(store: &'a Store, own: &'a DnsAccount, name: &str) -> Option<&'a DnsAccount> {
    let origin = own.provider.as_ref()?;
    let mut closer = closest(accounts(store), name);
    closer.retain(|provider| {
        provider.name != origin.name && zone_len(provider, name) > zone_len(origin, name)
    });
    if closer.is_empty() {
        return Some(own);
    }

    // A pattern that matches the text of another pattern also matches all of its names.
    let target = closer.into_iter().find(|provider| match origin.stacks.as_slice() {
        [] => admits(provider, "*"),
        patterns => patterns.iter().all(|pattern| admits(provider, pattern)),
    });
    account(store, &target?.name)
}

/// Returns whether two accounts send their requests to the same server.
fn has_same_endpoint(first: &DnsAccount, second: &DnsAccount) -> bool {
    let both = first.provider.as_ref().zip(second.provider.as_ref());
    both.is_some_and(|(first, second)| {
        first.kind == second.kind && first.endpoint == second.endpoint
    })
}

fn check(store: &Store, provider: &DnsProvider) -> Result<(), RouteError> {
    let require = |is_valid: bool, field: &'static str, value: &str, expected: &'static str| {
        if is_valid { Ok(()) } else { Err(RouteError { field, value: value.to_owned(), expected }) }
    };
    let DnsProvider { name, zones, stacks, wildcards, .. } = provider;
    let others: Vec<_> = providers(store).filter(|other| other.name != *name).collect();

    require(is_name(name), "name", name, "letters, digits, '_', '.' and '-'")?;
    require(!zones.is_empty(), "DNS provider", name, "at least one zone")?;
    require(others.len() < MAX_PROVIDERS, "DNS provider", name, "at most 100 providers")?;
    for zone in zones {
        let is_domain = check_host(zone).is_ok() && !zone.starts_with('*');
        require(is_domain, "zone", zone, "a domain such as example.com")?;
    }
    for stack in stacks {
        let expected = "a name, or a pattern such as preview-*";
        require(is_name(&stack.replace('*', "x")), "stack", stack, expected)?;
    }

    for host in wildcards {
        let is_valid = host.starts_with('*') && check_host(host).is_ok();
        let expected = "*.DOMAIN in one of the provider's zones";
        require(is_valid && zone_len(provider, host).is_some(), "wildcard", host, expected)?;
        let expected = "a wildcard that does not match the dashboard's domain, because workers \
                        hold its key";
        require(super::dashboard::matched_by(store, host).is_none(), "wildcard", host, expected)?;
        let is_free = others.iter().all(|other| !other.wildcards.contains(host));
        require(is_free, "wildcard", host, "a wildcard that no other provider has")?;
    }

    let waits = provider.propagation_timeout.iter().chain(&provider.propagation_delay);
    waits.map(std_duration).try_for_each(|wait| {
        require(wait <= MAX_WAIT, "propagation time", &format!("{wait:?}"), "at most 1h")
    })
}

/// Returns the account that `request` asks for. The caller validates its endpoint, resolvers and
/// credentials.
///
/// # Errors
///
/// Returns an error if a setting is invalid, or the name is unexpectedly taken or unknown.
pub fn requested(store: &Store, request: &SetDnsProviderRequest) -> Result<DnsAccount, DnsError> {
    let provider = request.provider.clone().unwrap_or_default();
    check(store, &provider)?;

    let name = provider.name.clone();
    let credentials = request.credentials.trim().to_owned();
    let mut new = DnsAccount { provider: Some(provider), credentials };

    match (account(store, &name), request.replace) {
        (Some(_), false) => return Err(DnsError::Exists(name)),
        (None, true) => return Err(DnsError::NotFound(name)),
        // An update without credentials keeps the stored ones, but only for the same server.
        (Some(old), true) if new.credentials.is_empty() && !old.credentials.is_empty() => {
            if !has_same_endpoint(old, &new) {
                return Err(DnsError::CredentialsNeeded);
            }
            new.credentials.clone_from(&old.credentials);
        }
        _ => {}
    }
    Ok(new)
}

/// Records a new or changed provider, and retries the failed orders and cleanups in its zones.
///
/// # Errors
///
/// Returns an error as [`requested`] does, or if the change conflicts with existing routes.
pub fn set(
    store: &Store,
    request: &SetDnsProviderRequest,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<(), DnsError> {
    let new = requested(store, request)?;
    let provider = new.provider.clone().unwrap_or_default();
    if !request.force {
        wildcard::check_provider(store, &provider)?;
    }
    replace(store, (&provider.name, Some(new)), request.force, context, changes)?;

    let affected = store.certificates().filter(|record| {
        (record.status.failures > 0 || !record.dns_challenges.is_empty())
            && zone_len(&provider, &record.status.host).is_some()
    });
    for old in affected.take(MAX_RETRIES) {
        let mut record = (**old).clone();
        if record.status.failures > 0 {
            record.status.next_attempt = Some(context.stamp());
        }
        record.dns_challenges.iter_mut().for_each(|challenge| challenge.next_cleanup = None);
        changes.update(context, record);
    }
    Ok(())
}

/// Records the removal of a provider.
///
/// # Errors
///
/// Returns an error if it does not exist, or if hosts depend on it and `force` is not set.
pub fn remove(
    store: &Store,
    name: &str,
    force: bool,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<(), DnsError> {
    account(store, name).ok_or_else(|| DnsError::NotFound(name.to_owned()))?;
    replace(store, (name, None), force, context, changes)
}

/// Records that `new` replaces the named provider, or removes the provider if it is `None`. Unless
/// `force` is set, fails if a host would lose its provider.
fn replace(
    store: &Store,
    (name, new): (&str, Option<DnsAccount>),
    force: bool,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<(), DnsError> {
    let others = accounts(store).iter().filter(|account| name_of(account) != name);
    let mut after: Vec<DnsAccount> = others.cloned().chain(new).collect();
    after.sort_by(|left, right| name_of(left).cmp(name_of(right)));

    let hosts = Vec::from_iter(hosts_losing_provider(store, &after));
    if !force && !hosts.is_empty() {
        let (listed, rest) = hosts.split_at(hosts.len().min(MAX_LISTED_HOSTS));
        let rest =
            if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
        return Err(DnsError::InUse(format!("{}{rest}", listed.join(", "))));
    }
    edit_state(store, context, changes, |state| state.dns_accounts = after);
    Ok(())
}

/// Returns the hosts that were validated with DNS-01 and have no provider among `after`.
fn hosts_losing_provider<'a>(store: &'a Store, after: &[DnsAccount]) -> BTreeSet<&'a str> {
    let mut hosts = BTreeSet::new();
    for service in store.routed_services() {
        let owner = store.host_owner(service);
        let routes = service.routes().iter().filter(|route| route.tls() == RouteTls::Acme);
        hosts.extend(routes.map(|route| route.host.as_str()).filter(|host| {
            let certificate = certificates::serving(store, host);
            certificate.is_some_and(|record| !record.status.dns_provider.is_empty())
                && provider_for(store, host, owner).is_some()
                && !closest(after, host).iter().any(|provider| admits(provider, owner))
        }));
    }

    hosts.extend(store.dashboard_domain().map(|domain| domain.host.as_str()).filter(|host| {
        store.certificate_by_host(host).is_some_and(|record| !record.status.dns_provider.is_empty())
            && any_provider_for(store, host).is_some()
            && closest(after, host).is_empty()
    }));
    hosts
}
