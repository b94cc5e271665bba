//! The dashboard's domain, whose key only managers may hold.

use shoal_proto::v1::SetDashboardDomainRequest;
use shoal_proto::v1::assignment_change::Change;

use super::dns::{cluster, order, remove, request, set};
use super::{assert_rejected, deploy, plan, propose, stack};
use crate::deploy::release_reservations;
use crate::dispatch::catalog::discovery::http_ingress;
use crate::ingress::{IngressError, dashboard, share};
use crate::store::Object;
use crate::testing::{Cluster, declared, port};

const HOST: &str = "shoal.x.org";

fn try_publish(cluster: &mut Cluster, host: &str, is_covered: bool) -> Result<(), IngressError> {
    let request = SetDashboardDomainRequest { host: host.to_owned(), ..Default::default() };
    cluster
        .commit(|store, at, changes| dashboard::set(store, &request, &|_| is_covered, at, changes))
}

fn publish(cluster: &mut Cluster, host: &str) {
    try_publish(cluster, host, false).unwrap();
}

fn refusal(cluster: &mut Cluster, host: &str) -> String {
    try_publish(cluster, host, false).unwrap_err().to_string()
}

fn proxies_have_a_key(cluster: &Cluster) -> bool {
    let mut records = cluster.store.certificates().cloned().map(Object::Certificate);
    records.any(|record| match http_ingress(&record) {
        Some(Change::Certificate(sent)) => sent.pem.is_some(),
        _ => false,
    })
}

#[test]
fn key_never_passes_between_managers_and_proxies() {
    let (cluster, shop) = (&mut cluster(), stack("shop", &[("web", HOST, "/")]));
    publish(cluster, HOST);
    assert_eq!(order(cluster, true), [HOST]);
    assert!(dashboard::key_pair(&cluster.store).is_some() && !proxies_have_a_key(cluster));
    publish(cluster, "");
    assert!(!proxies_have_a_key(cluster));
    deploy(cluster, shop);
    plan(cluster);
    assert!(!proxies_have_a_key(cluster));
    assert!(order(cluster, true) == [HOST] && proxies_have_a_key(cluster));

    deploy(cluster, stack("shop", &[]));
    assert!(refusal(cluster, HOST).contains("ctl stack release"));
    let released = cluster.commit(|store, at, changes| {
        release_reservations(store.stacks().next().unwrap(), &[HOST.to_owned()], at, changes)
    });
    released.unwrap();
    publish(cluster, HOST);
    assert!(dashboard::key_pair(&cluster.store).is_none());
    assert!(order(cluster, false) == [HOST] && dashboard::key_pair(&cluster.store).is_none());
    // Repeating the request ends the backoff.
    publish(cluster, HOST);
    assert_eq!(order(cluster, true), [HOST]);
}

#[test]
fn domain_excludes_routes_wildcards_and_published_ports() {
    let cluster = &mut cluster();
    let racing = propose(cluster, stack("late", &[("web", "*.x.org", "/")])).unwrap();
    publish(cluster, HOST);
    assert_eq!(dashboard::public_url(&cluster.store).unwrap(), "https://shoal.x.org");
    for host in [HOST, "*.x.org"] {
        assert_rejected(cluster, stack("shop", &[("web", host, "/a")]), "dashboard's domain");
        let guests = ["shop".to_owned()];
        cluster.commit(|store, at, changes| share(store, host, &guests, at, changes)).unwrap_err();
    }
    let mut proxy = stack("proxy", &[]);
    declared(&mut proxy, "web").ports.push(port(443));
    assert_rejected(cluster, proxy, "used by the HTTP ingress");
    set(cluster, &request("x.org", "", "*.x.org")).unwrap_err();
    set(cluster, &request("x.org", "shop", "")).unwrap();
    cluster.apply(racing);
    assert_eq!(order(cluster, true), [HOST]);
    assert!(remove(cluster, false).unwrap_err().to_string().contains(HOST));
}

#[test]
fn host_must_be_free() {
    let cluster = &mut cluster();
    deploy(cluster, stack("shop", &[("web", "*.x.org", "/")]));
    set(cluster, &request("y.org", "", "*.y.org")).unwrap();
    for (host, expected) in [
        (HOST, "shop routes"),
        ("shoal.y.org", "workers hold its key"),
        ("*.z.org", "a DNS name"),
        ("10.0.0.1", "a DNS name"),
    ] {
        assert!(refusal(cluster, host).contains(expected), "{host}");
    }
    order(cluster, true);
    try_publish(cluster, "admin.shoal.x.org", true).unwrap_err();
    publish(cluster, "admin.shoal.x.org");
}

#[test]
fn domain_stays_until_its_replacement_has_a_certificate() {
    let cluster = &mut cluster();
    let url = |cluster: &mut Cluster| {
        plan(cluster);
        assert!(dashboard::key_pair(&cluster.store).is_some() && !proxies_have_a_key(cluster));
        dashboard::public_url(&cluster.store).unwrap()
    };
    publish(cluster, HOST);
    order(cluster, true);
    publish(cluster, "typo.x.org");
    assert_eq!(order(cluster, false), ["typo.x.org"]);
    assert_eq!(url(cluster), "https://shoal.x.org");
    publish(cluster, HOST);
    assert!(dashboard::next_status(&cluster.store).is_none());

    publish(cluster, "new.x.org");
    assert_rejected(cluster, stack("shop", &[("web", "new.x.org", "/")]), "dashboard's domain");
    assert_eq!(order(cluster, true), ["new.x.org"]);
    assert_eq!(url(cluster), "https://new.x.org");
    assert!(dashboard::next_status(&cluster.store).is_none());
}
