mod maintenance_pages;

mod dashboard;
mod dns;
mod renewal;

use std::time::Duration;

use shoal_proto::v1::{ClusterState, HttpRoute, KeyPairPem, StackSpec};

use super::certificates::{Failure, IssuedCertificate, Plan, reconcile};
use super::*;
use crate::deploy::{DeployError, deploy_stack};
use crate::store::{self, Meta};
use crate::testing::{Cluster, declared, port, stack_spec};

const HOUR: Duration = Duration::from_secs(3600);

fn cluster() -> Cluster {
    let mut cluster = Cluster::default();
    cluster.put(store::Cluster { meta: Meta::default(), state: ClusterState::default() });
    cluster
}

/// Builds a stack from (service, host, path) triples.
fn stack(name: &str, routes: &[(&str, &str, &str)]) -> StackSpec {
    let mut spec = stack_spec(name, &["web", "api"]);
    for &(service, host, path) in routes {
        let tls = if host.starts_with('*') { RouteTls::Internal } else { RouteTls::Acme };
        let (host, path, tls) = (host.to_owned(), path.to_owned(), tls.into());
        let route = HttpRoute { host, path, tls, port: 80, ..HttpRoute::default() };
        declared(&mut spec, service).routes.push(route);
    }
    spec
}

fn propose(cluster: &mut Cluster, spec: StackSpec) -> Result<Vec<store::Change>, DeployError> {
    let (result, changes) = cluster
        .propose(|store, context, changes| deploy_stack(store, spec, true, context, changes));
    result.map(|_| changes)
}

fn deploy(cluster: &mut Cluster, spec: StackSpec) {
    let changes = propose(cluster, spec).unwrap();
    cluster.apply(changes);
}

#[track_caller]
fn assert_rejected(cluster: &mut Cluster, spec: StackSpec, expected: &str) {
    let error = propose(cluster, spec).unwrap_err().to_string();
    assert!(error.contains(expected), "{error}");
}

fn plan(cluster: &mut Cluster) -> Plan {
    cluster.commit(reconcile);
    cluster.commit(reconcile)
}

fn finish(cluster: &mut Cluster, result: &Result<IssuedCertificate, Failure>) {
    let attempt = plan(cluster).due.pop().unwrap();
    cluster.commit(|store, context, changes| attempt.finish(store, result, context, changes));
}

#[test]
fn headers_that_the_proxy_cannot_set_are_rejected() {
    let many: Vec<String> = (0..65).map(|index| format!("x-{index}")).collect();
    let hop_by_hop = vec!["Proxy-Authenticate".to_owned()];
    for (names, expected) in [(many, "at most 64 headers"), (hop_by_hop, "end-to-end header")] {
        let mut spec = stack("shop", &[("web", "a.x.org", "/")]);
        declared(&mut spec, "web").routes[0].headers =
            names.into_iter().map(|name| (name, "a".to_owned())).collect();
        assert_rejected(&mut cluster(), spec, expected);
    }
}

#[test]
fn host_belongs_to_one_stack_until_shared() {
    let cluster = &mut cluster();
    deploy(cluster, stack("shop", &[("web", "a.x.org", "/"), ("web", "*.y.org", "/")]));
    for host in ["a.x.org", "*.x.org", "b.y.org", "*.y.org"] {
        assert_rejected(cluster, stack("blog", &[("web", host, "/b")]), "belongs to shop");
    }
    deploy(cluster, stack("blog", &[("web", "b.x.org", "/"), ("web", "y.org", "/")]));
    let guests = ["blog".to_owned()];
    let owners = cluster.commit(|store, at, changes| share(store, "a.x.org", &guests, at, changes));
    assert_eq!(owners.unwrap(), ["blog", "shop"]);
    deploy(cluster, stack("blog", &[("web", "a.x.org", "/b")]));
    assert_rejected(cluster, stack("blog", &[("web", "a.x.org", "/")]), "to service shop_web");
    assert_rejected(cluster, stack("third", &[("web", "a.x.org", "/c")]), "belongs to");
    // One deployment can move a route to another service.
    deploy(cluster, stack("shop", &[("api", "a.x.org", "/")]));
}

#[test]
fn store_rejects_concurrent_claims_on_a_host() {
    let cluster = &mut cluster();
    deploy(cluster, stack("blog", &[]));
    let late = propose(cluster, stack("blog", &[("web", "x.org", "/b")])).unwrap();
    deploy(cluster, stack("shop", &[("web", "x.org", "/")]));
    let conflict = cluster.store.apply(1000, late).unwrap_err().to_string();
    assert!(conflict.starts_with("the route x.org/b is taken"), "{conflict}");
}

#[test]
fn routes_and_published_ports_exclude_each_other() {
    let cluster = &mut cluster();
    let (mut proxy, shop) = (stack("proxy", &[]), stack("shop", &[("web", "x.org", "/")]));
    declared(&mut proxy, "web").ports.push(port(443));
    deploy(cluster, proxy.clone());
    assert_rejected(cluster, shop.clone(), "443/tcp is published by service proxy_web");
    deploy(cluster, stack("proxy", &[]));
    deploy(cluster, shop);
    assert_rejected(cluster, proxy, "443/tcp is used by the HTTP ingress");
}

#[test]
fn service_on_only_an_internal_network_cannot_be_routed() {
    let mut spec = stack("shop", &[("web", "x.org", "/")]);
    spec.networks[0].spec.as_mut().unwrap().internal = true;
    assert_rejected(&mut cluster(), spec, "needs a network that is not internal");
}

#[test]
fn routes_of_a_host_must_agree_on_the_certificate() {
    let mut spec = stack("shop", &[("web", "x.org", "/"), ("api", "x.org", "/api")]);
    declared(&mut spec, "api").routes[0].set_tls(RouteTls::Internal);
    assert_rejected(&mut cluster(), spec, "different tls setting");
}

#[test]
fn certificate_outlives_its_route_and_a_failed_renewal() {
    let cluster = &mut cluster();
    let shop = stack("shop", &[("web", "x.org", "/"), ("api", "x.org", "/api")]);
    deploy(cluster, shop.clone());
    let (start, pem, issuer) = (cluster.now, KeyPairPem::default(), String::new());
    finish(
        cluster,
        &Ok(IssuedCertificate { pem, issuer, not_after: start + HOUR * 90, dns_provider: None }),
    );
    deploy(cluster, stack("shop", &[]));
    assert_eq!(plan(cluster).wake_at, Some(start + HOUR * 90));
    deploy(cluster, shop);
    assert_eq!(plan(cluster).wake_at, Some(start + HOUR * 60));

    cluster.now = start + HOUR * 60;
    while cluster.now < start + HOUR * 61 {
        finish(cluster, &Err(Failure { rejections: 1, ..Failure::temporary("no DNS record") }));
        // A new leader has only the stored state.
        cluster.store = Store::restore(cluster.store.snapshot()).unwrap();
        cluster.now = plan(cluster).wake_at.unwrap();
    }
    let record = cluster.store.certificate_by_host("x.org").unwrap();
    assert_eq!((record.rejections, record.pem.is_some()), (4, true));

    deploy(cluster, stack("shop", &[]));
    cluster.now = start + HOUR * 90;
    assert_eq!(plan(cluster).wake_at, None);
    assert_eq!(cluster.store.certificates().count(), 0);
}

#[test]
fn results_from_a_clock_that_was_ahead_are_obtained_again() {
    // Each case is the kind of certificate, whether it was issued, and the attempts that are due.
    let cases =
        [(RouteTls::Internal, true, 1), (RouteTls::Acme, false, 1), (RouteTls::Acme, true, 0)];
    for (tls, is_issued, expected) in cases {
        let cluster = &mut cluster();
        let mut shop = stack("shop", &[("web", "x.org", "/")]);
        declared(&mut shop, "web").routes[0].set_tls(tls);
        deploy(cluster, shop);

        let correct_time = cluster.now;
        cluster.now += HOUR * 2400;
        let issued = IssuedCertificate {
            pem: KeyPairPem::default(),
            issuer: String::new(),
            not_after: cluster.now + HOUR * 90,
            dns_provider: None,
        };
        let failure = Failure { rejections: 1, ..Failure::temporary("expired") };
        let result = if is_issued { Ok(issued) } else { Err(failure) };
        finish(cluster, &result);

        cluster.now = correct_time;
        assert_eq!(plan(cluster).due.len(), expected, "{tls:?}");
        if expected > 0 {
            finish(cluster, &result);
            assert!(plan(cluster).due.is_empty(), "one attempt is enough");
        }
    }
}

#[test]
fn added_route_does_not_replace_the_certificate_of_another_stack() {
    let (cluster, guests) = (&mut cluster(), ["blog".to_owned()]);
    deploy(cluster, stack("blog", &[]));
    deploy(cluster, stack("shop", &[("web", "a.x.org", "/")]));
    cluster.commit(|store, at, changes| share(store, "a.x.org", &guests, at, changes)).unwrap();
    let same = stack("blog", &[("web", "a.x.org", "/b")]);
    let mut different = same.clone();
    declared(&mut different, "web").routes[0].set_tls(RouteTls::Internal);
    assert_rejected(cluster, different, "shop_web has a different tls setting");
    deploy(cluster, same);
}
