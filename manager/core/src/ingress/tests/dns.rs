//! DNS providers, shared wildcards and the cleanup of challenge records.

use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::v1::{
    ClusterRecovery, ClusterState, DnsChallenge, DnsProvider, KeyPairPem, RecoveryMode, RouteTls,
    SetDnsProviderRequest,
};

use super::{HOUR, assert_rejected, deploy, plan, stack};
use crate::ingress::certificates::{Failure, IssuedCertificate};
use crate::ingress::dns::{self, DnsError, challenges};
use crate::store::{self, Meta, Store};
use crate::testing::{Cluster, declared};

pub(super) fn cluster() -> Cluster {
    let mut cluster = Cluster::default();
    let state = ClusterState { protocol: PROTOCOL_VERSION, ..ClusterState::default() };
    cluster.put(store::Cluster { meta: Meta::default(), state });
    cluster
}

/// Describes a provider that has the name of its zone.
pub(super) fn request(zone: &str, stacks: &str, wildcards: &str) -> SetDnsProviderRequest {
    let [zones, stacks, wildcards]: [Vec<String>; 3] =
        [zone, stacks, wildcards].map(|list| list.split_whitespace().map(str::to_owned).collect());
    let name = zone.to_owned();
    let provider = Some(DnsProvider { name, zones, stacks, wildcards, ..DnsProvider::default() });
    SetDnsProviderRequest { provider, credentials: "key".to_owned(), ..Default::default() }
}

pub(super) fn set(cluster: &mut Cluster, request: &SetDnsProviderRequest) -> Result<(), DnsError> {
    cluster.commit(|store, at, changes| dns::set(store, request, at, changes))
}

pub(super) fn remove(cluster: &mut Cluster, force: bool) -> Result<(), DnsError> {
    cluster.commit(|store, at, changes| dns::remove(store, "x.org", force, at, changes))
}

fn failure() -> Failure {
    Failure::temporary("down")
}

/// Finishes all orders that are due, and returns their hosts.
pub(super) fn order(cluster: &mut Cluster, succeeds: bool) -> Vec<String> {
    let due = plan(cluster).due;
    for attempt in &due {
        let issued = IssuedCertificate {
            pem: KeyPairPem::default(),
            issuer: String::new(),
            not_after: cluster.now + HOUR * 900,
            dns_provider: attempt.dns_provider.clone(),
        };
        let result = if succeeds { Ok(issued) } else { Err(failure()) };
        cluster.commit(|store, at, changes| attempt.finish(store, &result, at, changes));
    }
    due.into_iter().map(|attempt| attempt.host).collect()
}

/// Returns the hosts of the certificates that the proxies have.
fn served(cluster: &mut Cluster) -> Vec<String> {
    plan(cluster);
    let used = cluster.store.certificates().filter(|record| !record.unused && record.pem.is_some());
    let mut hosts: Vec<String> = used.map(|record| record.status.host.clone()).collect();
    hosts.sort();
    hosts
}

#[test]
fn longest_zone_decides_which_stacks_may_validate_a_host() {
    let cluster = &mut cluster();
    set(cluster, &request("x.org", "", "")).unwrap();
    set(cluster, &request("pr.x.org", "pr-*", "")).unwrap();
    for (host, owner, expected) in [
        ("x.org", "shop", Some("x.org")),
        ("box.org", "shop", None),
        ("*.pr.x.org", "pr-1", Some("pr.x.org")),
        ("a.pr.x.org", "shop", None),
    ] {
        let provider = dns::provider_for(&cluster.store, host, owner);
        assert_eq!(provider.map(|provider| provider.name.as_str()), expected, "{host}");
    }
}

#[test]
fn unusable_settings_are_refused() {
    let mut valid = request("x.org", "", "");
    let cluster = &mut cluster();
    for wildcard in ["*.y.org", "a.x.org", "*.*.x.org"] {
        assert!(matches!(set(cluster, &request("x.org", "", wildcard)), Err(DnsError::Invalid(_))));
    }
    set(cluster, &valid).unwrap();
    assert!(matches!(set(cluster, &valid), Err(DnsError::Exists(_))));
    (valid.replace, valid.credentials) = (true, String::new());
    assert_eq!(dns::requested(&cluster.store, &valid).unwrap().credentials, "key");
    valid.provider.as_mut().unwrap().endpoint = "elsewhere".to_owned();
    assert_eq!(set(cluster, &valid), Err(DnsError::CredentialsNeeded));
}

#[test]
fn only_admitted_stacks_get_wildcard_certificates() {
    let cluster = &mut cluster();
    let wildcard = |name: &str| {
        let mut spec = stack(name, &[("web", "*.w.x.org", "/")]);
        declared(&mut spec, "web").routes[0].set_tls(RouteTls::Acme);
        spec
    };
    set(cluster, &request("x.org", "shop", "*.x.org")).unwrap();
    assert_rejected(cluster, wildcard("blog"), "needs a DNS provider");
    assert_rejected(cluster, stack("blog", &[("web", "b.x.org", "/")]), "may not use");
    assert_rejected(cluster, stack("blog", &[("web", "*.x.org", "/")]), "shared certificate");
    deploy(cluster, wildcard("shop"));
    remove(cluster, true).unwrap();
    let mut changed = wildcard("shop");
    declared(&mut changed, "web").routes[0].port = 81;
    deploy(cluster, changed);
}

#[test]
fn hosts_keep_a_certificate_while_a_shared_wildcard_comes_and_goes() {
    let cluster = &mut cluster();
    deploy(cluster, stack("shop", &[("web", "a.x.org", "/")]));
    order(cluster, true);
    set(cluster, &request("x.org", "", "*.x.org")).unwrap();
    deploy(cluster, stack("blog", &[("web", "b.x.org", "/")]));
    assert_eq!(served(cluster), ["a.x.org"]);
    assert_eq!(order(cluster, true), ["*.x.org"]);
    assert_eq!(served(cluster), ["*.x.org"]);

    assert_eq!(remove(cluster, false), Err(DnsError::InUse("a.x.org, b.x.org".to_owned())));
    remove(cluster, true).unwrap();
    assert_eq!(served(cluster), ["*.x.org", "a.x.org"]);
    assert_eq!(order(cluster, true), ["b.x.org"]);
    assert_eq!(served(cluster), ["a.x.org", "b.x.org"]);
}

#[test]
fn hosts_order_their_own_certificates_shortly_before_a_failing_wildcard_expires() {
    let cluster = &mut cluster();
    set(cluster, &request("x.org", "", "*.x.org")).unwrap();
    deploy(cluster, stack("shop", &[("web", "a.x.org", "/")]));
    order(cluster, true);
    for hours in [600, 1, 250] {
        cluster.now += HOUR * hours;
        assert_eq!(order(cluster, false), ["*.x.org"]);
    }
    assert_eq!(order(cluster, true), ["a.x.org"]);
}

#[test]
fn challenge_record_outlives_its_leader_route_and_provider() {
    let cluster = &mut cluster();
    set(cluster, &request("x.org", "", "")).unwrap();
    deploy(cluster, stack("shop", &[("web", "a.x.org", "/")]));
    let attempt = plan(cluster).due.pop().unwrap();
    let account = dns::account(&cluster.store, "x.org").cloned();
    let record = DnsChallenge { account, ..DnsChallenge::default() };
    assert!(cluster.commit(|store, at, all| challenges::track(store, &attempt, &record, at, all)));
    deploy(cluster, stack("shop", &[]));
    remove(cluster, false).unwrap();

    let original = cluster.store.clone();
    let mut drill = (**original.cluster().unwrap()).clone();
    let mode = RecoveryMode::Drill.into();
    drill.state.recovery = Some(ClusterRecovery { mode, ..ClusterRecovery::default() });
    cluster.put(drill);
    assert!(challenges::cleanups(&cluster.store, cluster.now).is_empty());

    cluster.store = Store::restore(original.snapshot()).unwrap();
    // The first deletion may overtake the former leader's request.
    for result in [Ok(()), Err(failure()), Ok(())] {
        plan(cluster);
        let cleanup = challenges::cleanups(&cluster.store, cluster.now).pop().unwrap();
        assert_eq!(cleanup.challenges[0].account, record.account);
        cluster.commit(|store, at, changes| cleanup.finish(store, &[result], at, changes));
        cluster.now += HOUR;
    }
    plan(cluster);
    assert_eq!(cluster.store.certificates().count(), 0);
}

#[test]
fn excluded_stack_has_no_route_below_a_shared_wildcard() {
    for tls in [RouteTls::None, RouteTls::Internal] {
        let (cluster, provider) = (&mut cluster(), request("x.org", "bank", "*.x.org"));
        let mut spec = stack("blog", &[("web", "login.x.org", "/")]);
        declared(&mut spec, "web").routes[0].set_tls(tls);
        deploy(cluster, spec.clone());
        assert!(matches!(set(cluster, &provider), Err(DnsError::ForeignRoute(..))));
        deploy(cluster, stack("blog", &[]));
        set(cluster, &provider).unwrap();
        assert_rejected(cluster, spec, "may not use");
    }
}

#[test]
fn cname_does_not_lead_into_the_zone_of_other_stacks() {
    let cluster = &mut cluster();
    for (zone, stacks) in
        [("x.org", "pr-*"), ("bank.x.org", "pr-1"), ("y.org", "p*"), ("z.org", "")]
    {
        set(cluster, &request(zone, stacks, "")).unwrap();
    }
    let account = |name: &str| dns::account(&cluster.store, name);
    for (own, target, expected) in [
        ("x.org", "a.bank.x.org", "none"),
        ("z.org", "a.y.org", "none"),
        ("x.org", "a.y.org", "y.org"),
        ("x.org", "a.other.org", "x.org"),
    ] {
        let writer = dns::writer(&cluster.store, account(own).unwrap(), target);
        assert_eq!(writer, account(expected), "{own} to {target}");
    }
}
