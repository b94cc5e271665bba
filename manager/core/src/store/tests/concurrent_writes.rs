//! Tests for two writers that decide on the same snapshot. Only one commits; the other retries and
//! either succeeds differently or reports the conflict.

use shoal_proto::v1::{NetworkSpec, PayloadKind, PayloadReference, PayloadSpec, ServiceSpec};

use crate::clock_random::Context;
use crate::rules::lookup;
use crate::store::{Changes, Conflict, Store};
use crate::testing::{Cluster, attached, network as bare_network, port, service_spec};
use crate::{deploy, network, secrets_configs};

type Decide = dyn Fn(&Store, &mut Context<'_>, &mut Changes) -> Result<(), String>;

/// Races two writers. Returns the second writer's conflict and the result of its retry.
#[track_caller]
fn race(cluster: &mut Cluster, first: &Decide, second: &Decide) -> (Conflict, Result<(), String>) {
    let (decided, winning) = cluster.propose(first);
    decided.unwrap();
    let (decided, other) = cluster.propose(second);
    decided.unwrap();
    cluster.apply(winning);
    let index = cluster.store.version() + 1;
    let conflict = cluster.store.apply(index, other).expect_err("the writers must conflict");
    let (decided, retry) = cluster.propose(second);
    if decided.is_ok() {
        cluster.apply(retry);
    }
    (conflict, decided)
}

fn text<T>(result: Result<T, impl ToString>) -> Result<(), String> {
    result.map(drop).map_err(|error| error.to_string())
}

fn create_network(name: &'static str) -> Box<Decide> {
    Box::new(move |store, context, changes| {
        let spec = NetworkSpec { name: name.to_owned(), ..NetworkSpec::default() };
        text(network::create(store, spec, context, changes))
    })
}

fn remove_network() -> Box<Decide> {
    Box::new(|store, _, changes| {
        let network = lookup::network(store, "net").map_err(|error| error.to_string())?;
        text(network::remove(store, network, changes))
    })
}

fn create_service(name: &'static str, edit: fn(&mut ServiceSpec)) -> Box<Decide> {
    Box::new(move |store, context, changes| {
        let mut spec = service_spec(name, 1);
        edit(&mut spec);
        text(deploy::create_service(store, spec, context, changes))
    })
}

fn on_net(spec: &mut ServiceSpec) {
    spec.task.get_or_insert_default().networks = vec![attached(&bare_network(1, "net", ""))];
}

fn with_key(spec: &mut ServiceSpec) {
    let used = PayloadReference { name: "key".to_owned(), ..PayloadReference::default() };
    let task = spec.task.get_or_insert_default();
    task.container.get_or_insert_default().payloads = vec![used];
}

fn remove_key() -> Box<Decide> {
    Box::new(|store, _, changes| {
        text(secrets_configs::remove(store, PayloadKind::Secret, "key", changes))
    })
}

/// Creates a cluster with network `net`, secret `key` and the default network.
fn cluster() -> Cluster {
    let mut cluster = Cluster::default();
    cluster.put(bare_network(1, "net", "10.9.0.0/24"));
    cluster.put(bare_network(2, "cluster", "10.8.0.0/24"));
    let spec = PayloadSpec { name: "key".to_owned(), ..PayloadSpec::default() };
    cluster
        .commit(|store, context, changes| {
            secrets_configs::create(store, spec, b"data", context, changes)
        })
        .unwrap();
    cluster
}

#[test]
fn concurrent_networks_get_distinct_subnets() {
    let mut cluster = cluster();
    let (conflict, retry) = race(&mut cluster, &*create_network("a"), &*create_network("b"));
    assert!(matches!(conflict, Conflict::Taken { .. }), "{conflict}");
    assert_eq!(retry, Ok(()));
    let subnet = |name| cluster.store.network_by_name(name).unwrap().subnet;
    assert_ne!(subnet("a"), subnet("b"));
}

#[test]
fn a_port_is_published_by_one_service() {
    let published = |spec: &mut ServiceSpec| spec.ports = vec![port(8080)];
    let (a, b) = (create_service("a", published), create_service("b", published));
    let (conflict, retry) = race(&mut cluster(), &*a, &*b);
    assert!(conflict.to_string().starts_with("port 8080/tcp is taken by"), "{conflict}");
    assert!(retry.unwrap_err().contains("already published by service a"));
}

#[test]
fn concurrent_use_and_removal_conflict() {
    for (edit, remove) in [
        (on_net as fn(&mut ServiceSpec), remove_network as fn() -> Box<Decide>),
        (with_key, remove_key),
    ] {
        let (conflict, retry) = race(&mut cluster(), &*create_service("web", edit), &*remove());
        assert!(matches!(conflict, Conflict::InUse { .. }), "{conflict}");
        assert!(retry.unwrap_err().contains("is used by web"));

        let (conflict, retry) = race(&mut cluster(), &*remove(), &*create_service("web", edit));
        assert!(matches!(conflict, Conflict::Missing { .. }), "{conflict}");
        assert!(retry.unwrap_err().starts_with("no such "));
    }
}
