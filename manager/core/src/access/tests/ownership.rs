//! Tests of the grants for ports and host names, and of the owners that no grant overrides.

use shoal_proto::v1::{ClusterState, HttpRoute, PortProtocol, PortSpec, RouteTls};
use shoal_proto::{PROTOCOL_VERSION, TokenId};

use super::*;
use crate::deploy::{release_reservations, remove_service, remove_stack};
use crate::store::{self, Meta, Token};
use crate::testing::{host_port, port};

const ALL: &[&str] = &["host", "domain=*", "port=1-65535"];

pub(super) fn cluster_at(protocol: u32) -> Cluster {
    let mut cluster = Cluster::default();
    let state = ClusterState { protocol, ..ClusterState::default() };
    cluster.put(store::Cluster { meta: Meta::default(), state });
    cluster
}

fn stack(name: &str, ports: &[PortSpec], hosts: &[&str]) -> StackSpec {
    let mut spec = stack_spec(name, &["web"]);
    let route = |host: &&str| HttpRoute {
        host: (*host).to_owned(),
        path: format!("/{name}"),
        tls: RouteTls::None.into(),
        port: 80,
        ..HttpRoute::default()
    };
    declared(&mut spec, "web").ports = ports.to_vec();
    declared(&mut spec, "web").routes = hosts.iter().map(route).collect();
    spec
}

fn at(host_ip: &str, port: PortSpec) -> PortSpec {
    PortSpec { host_ip: host_ip.to_owned(), ..port }
}

fn pool(published_from: u32, published_to: u32) -> PortSpec {
    PortSpec { published_from, published_to, ..host_port(0) }
}

/// Returns why a deployer with every grant cannot deploy `spec`, or an empty string.
fn refusal(cluster: &mut Cluster, spec: StackSpec) -> String {
    let (error, _) = cluster.propose(|store, context, changes| {
        if let Err(error) = deploy_stack(store, spec, true, context, changes) {
            return Some(error.to_string());
        }
        let checked = Policy::new(store, &deployer(ALL)).authorize_changes(changes);
        checked.err().map(|denied| denied.to_string())
    });
    error.unwrap_or_default()
}

fn release(cluster: &mut Cluster, stack: &str, name: &str) -> Result<(), DeployError> {
    cluster.commit(|store, context, changes| {
        let stack = store.stack_by_name(stack).unwrap();
        release_reservations(stack, &[name.to_owned()], context, changes)
    })
}

#[test]
fn chosen_ports_and_host_names_need_grants() {
    let cluster = &mut cluster_at(PROTOCOL_VERSION);
    let range = PortSpec { extra_ports: 9, ..port(8000) };
    for (port, grant) in [
        (port(0), "ok"),
        (host_port(0), "ok"),
        (port(22), "port=22"),
        (port(30_000), "port=30000"),
        (at("127.0.0.1", host_port(22)), "port=22"),
        (PortSpec { protocol: PortProtocol::Sctp.into(), ..port(22) }, "port=22"),
        (pool(22, 23), "port=22-23"),
        (range.clone(), "port=8000-8009"),
    ] {
        assert_needs(cluster, &stack("a", &[port], &[]), grant);
    }
    let spec = stack("a", &[range], &[]);
    assert_eq!(try_deploy(cluster, &spec, &["port=8000-8003", "port=8006-9000"]), "port=8004-8005");
    assert_eq!(try_deploy(cluster, &spec, &["port=8004-9000", "port=80-8003"]), "ok");
    for (host, grant, expected) in [
        ("x.org", "host", "domain=x.org"),
        ("x.org", "domain=*.x.org", "domain=x.org"),
        ("a.x.org", "domain=*.X.org", "ok"),
        ("*.x.org", "domain=pr-*.x.org", "domain=*.x.org"),
    ] {
        assert_eq!(try_deploy(cluster, &stack("a", &[], &[host]), &[grant]), expected);
    }
    for text in ["port=0", "port=9-1", "port=*", "port=70000", "domain=x.org.", "quota-size=x"] {
        assert!(text.parse::<Grant>().is_err(), "{text}");
    }
}

#[test]
fn stack_keeps_what_it_has_until_an_admin_releases_it() {
    let cluster = &mut cluster_at(PROTOCOL_VERSION);
    let mut spec = stack("a", &[at("10.0.0.1", port(22))], &["x.org"]);
    deploy_as_admin(cluster, spec.clone());
    container(&mut spec, "web").image = "app:2".into();
    assert_eq!(try_deploy(cluster, &spec, &[]), "ok");
    let udp = PortSpec { protocol: PortProtocol::Udp.into(), ..port(22) };
    for wider in [port(22), at("10.0.0.2", port(22)), at("10.0.0.1", udp)] {
        assert_needs(cluster, &stack("a", &[wider], &[]), "port=22");
    }
    deploy_as_admin(cluster, stack("a", &[], &[]));
    assert_eq!(try_deploy(cluster, &spec, &[]), "ok");
    release(cluster, "a", "X.org").unwrap();
    assert_needs(cluster, &spec, "domain=x.org");
    release(cluster, "a", "22").unwrap();
    assert_eq!(try_deploy(cluster, &spec, &[]), "port=22 domain=x.org");
    assert!(matches!(release(cluster, "a", "22"), Err(DeployError::NotReserved { .. })));
}

#[test]
fn unchanged_backup_policy_needs_no_grant() {
    let cluster = &mut cluster_at(PROTOCOL_VERSION);
    let mut spec = with_secret(with_volume("a", "a_data"));
    let (location, password_secret) = ("/backups".into(), "a_key".into());
    let repository = Some(v1::BackupRepository { location, password_secret, ..Default::default() });
    spec.volumes[0].backup = Some(v1::BackupPolicy { repository, ..Default::default() });
    deploy_as_admin(cluster, spec.clone());
    container(&mut spec, "web").image = "app:2".into();
    assert_eq!(try_deploy(cluster, &spec, &[]), "ok");
    spec.volumes[0].backup.as_mut().unwrap().keep.insert("last".into(), 1);
    assert_needs(cluster, &spec, "backup=/backups");
}

#[test]
fn no_grant_overrides_an_owner() {
    let owner = stack("b", &[port(8080), host_port(8443)], &["x.org", "*.y.org"]);
    let thefts = [
        stack("a", &[port(8080)], &[]),
        stack("a", &[at("::ffff:10.0.0.1", host_port(8080))], &[]),
        stack("a", &[host_port(8443)], &[]),
        stack("a", &[pool(8440, 8450)], &[]),
        stack("a", &[port(443)], &[]),
        stack("a", &[], &["x.org"]),
        stack("a", &[], &["*.org"]),
        stack("a", &[], &["a.y.org"]),
    ];
    for event in ["none", "update", "removal"] {
        let cluster = &mut cluster_at(PROTOCOL_VERSION);
        deploy_as_admin(cluster, owner.clone());
        match event {
            "update" => deploy_as_admin(cluster, stack("b", &[], &[])),
            "removal" => cluster.commit(|store, context, changes| {
                remove_service(store.service_by_name("b_web").unwrap(), context, changes);
            }),
            _ => {}
        }
        cluster.store = Store::restore(cluster.store.snapshot()).unwrap();
        for theft in &thefts {
            assert_ne!(refusal(cluster, theft.clone()), "", "{event}: {theft:?}");
        }
        deploy_as_admin(cluster, owner.clone());
        assert_eq!(cluster.store.stack_by_name("b").unwrap().reserved.names(), [""; 0]);
    }
}

#[test]
fn reservation_holds_against_races_and_the_allocator_and_ends_with_the_stack() {
    let cluster = &mut cluster_at(PROTOCOL_VERSION);
    deploy_as_admin(cluster, stack("a", &[], &[]));
    let late = stack("a", &[port(30_000)], &[]);
    let (_, changes) = cluster.propose(|store, context, changes| {
        deploy_stack(store, late.clone(), true, context, changes)
    });
    deploy_as_admin(cluster, stack("b", &[port(30_000), port(80)], &[]));
    deploy_as_admin(cluster, stack("b", &[], &[]));
    let conflict = cluster.store.clone().apply(1000, changes).unwrap_err().to_string();
    assert!(conflict.contains("is taken by stack"), "{conflict}");
    assert!(refusal(cluster, late.clone()).ends_with("(\"ctl stack release b 30000/tcp\")"));
    assert!(refusal(cluster, stack("a", &[], &["x.org"])).contains("release b 80/tcp"));

    deploy_as_admin(cluster, stack("c", &[port(0)], &[]));
    let service = cluster.store.service_by_name("c_web").unwrap();
    assert_eq!(crate::allocator::publish(&cluster.store, service)[0].published_port, 30_001);

    cluster.commit(|store, context, changes| {
        remove_stack(store.stack_by_name("b").unwrap(), context, changes);
    });
    assert_eq!(refusal(cluster, late), "");
}

fn reserved(cluster: &Cluster, stack: &str) -> Vec<String> {
    cluster.store.stack_by_name(stack).unwrap().reserved.names()
}

#[test]
fn reserved_host_mode_port_binds_admins() {
    let cluster = &mut cluster_at(PROTOCOL_VERSION);
    for ports in [port(6400), host_port(6400)] {
        deploy_as_admin(cluster, stack("a", &[ports], &[]));
    }
    assert_eq!(reserved(cluster, "a"), [""; 0], "the stack serves the port in the other mode");
    deploy_as_admin(cluster, stack("a", &[host_port(6401)], &[]));
    let (result, _) = cluster.propose(|store, context, changes| {
        deploy_stack(store, stack("b", &[host_port(6400)], &[]), true, context, changes)
    });
    assert!(matches!(result, Err(DeployError::Reserved { .. })));
}

#[test]
fn port_that_a_stack_never_held_is_not_reserved() {
    use std::sync::Arc;

    use shoal_proto::v1::{PortConflict, TaskState};

    use crate::testing::{node, placed, task};

    let cluster = &mut cluster_at(PROTOCOL_VERSION);
    deploy_as_admin(cluster, stack("bank", &[host_port(8443)], &[]));
    deploy_as_admin(cluster, stack("a", &[host_port(8443)], &[]));
    deploy_as_admin(cluster, stack("a", &[port(22), port(8080)], &[]));
    assert_eq!(reserved(cluster, "a"), [""; 0], "another stack uses the port");

    let web = |cluster: &Cluster| Arc::clone(cluster.store.service_by_name("a_web").unwrap());
    let (mut host, service_id) = (node(1), web(cluster).id.to_string());
    host.status.port_conflicts = vec![PortConflict { port: 22, service_id, ..Default::default() }];
    cluster.put(host);
    deploy_as_admin(cluster, stack("a", &[host_port(23)], &[]));
    assert_eq!(reserved(cluster, "a"), ["8080/tcp"], "a node refused the ingress port");

    let mut rejected = placed(task(1, &web(cluster), 1), 1, TaskState::Rejected);
    rejected.status.error = "port 23/tcp is in use".to_owned();
    cluster.put(rejected);
    deploy_as_admin(cluster, stack("a", &[], &[]));
    assert_eq!(reserved(cluster, "a"), ["8080/tcp"], "no task got the host-mode port");
}

#[test]
fn shared_host_stays_usable_and_a_former_guest_reserves_nothing() {
    let cluster = &mut cluster_at(PROTOCOL_VERSION);
    let share = |cluster: &mut Cluster, guests: &[String]| {
        cluster.commit(|store, context, changes| {
            crate::ingress::share(store, "x.org", guests, context, changes).unwrap();
        });
    };
    for (name, hosts) in [("b", &["x.org"][..]), ("b", &[])] {
        deploy_as_admin(cluster, stack(name, &[], hosts));
    }
    share(cluster, &["a".to_owned()]);
    for name in ["a", "b"] {
        deploy_as_admin(cluster, stack(name, &[], &["x.org"]));
    }
    share(cluster, &[]);
    deploy_as_admin(cluster, stack("a", &[], &[]));
    assert_eq!(Vec::from_iter(cluster.store.host_owners("x.org")), ["b"]);
}

#[test]
fn automatic_rollback_cannot_restore_a_released_port() {
    let cluster = &mut cluster_at(PROTOCOL_VERSION);
    let version = |image: &str, ports: &[PortSpec]| {
        let mut spec = stack("a", ports, &[]);
        container(&mut spec, "web").image = image.into();
        let update = declared(&mut spec, "web").update.get_or_insert_default();
        update.set_failure_action(v1::UpdateFailureAction::Rollback);
        spec
    };
    for spec in [version("app:1", &[port(22)]), version("app:2", &[]), version("app:3", &[])] {
        deploy_as_admin(cluster, spec);
    }
    let service = cluster.store.service_by_name("a_web").unwrap().id;
    let last = (**cluster.store.revisions(service).next_back().unwrap()).clone();
    cluster.put(store::Revision { failed: true, ..last });
    assert_eq!(try_deploy(cluster, &version("app:2", &[]), &[]), "ok");
    release(cluster, "a", "22/tcp").unwrap();
    assert_needs(cluster, &version("app:2", &[]), "port=22");
}

#[test]
fn old_tokens_have_broad_grants_until_they_are_narrowed() {
    let id = TokenId::from_bits(1).to_string();
    let public = v1::ApiToken {
        id,
        meta: Some((&Meta::default()).into()),
        name: "ci".into(),
        access: Some(deployer(&["network=x"])),
        ..Default::default()
    };
    let stored = v1::StoredToken { token: Some(public), ..Default::default() };
    let old = Token::try_from(stored).unwrap();
    assert_eq!(old.access.grants, ["domain=*", "network=x", "port=1024-65535"]);
    assert_eq!(Token::try_from(v1::StoredToken::from(&old)).unwrap(), old);

    let narrowed = token::with_grants(&old, &[], &["domain=*".to_owned()]).unwrap();
    let read = Token::try_from(v1::StoredToken::from(&narrowed)).unwrap();
    assert_eq!(read.access.grants, ["network=x", "port=1024-65535"]);
}

#[test]
fn log_of_release_0_1_is_replayed_without_reservations() {
    let cluster = &mut cluster_at(9);
    deploy_as_admin(cluster, stack("a", &[port(8080)], &["x.org"]));
    deploy_as_admin(cluster, stack("a", &[], &[]));
    assert_eq!(cluster.store.stack_by_name("a").unwrap().reserved, Default::default());
}

#[test]
fn maintenance_is_limited_to_own_stacks() {
    let cluster = &mut cluster_at(PROTOCOL_VERSION);
    for (name, is_own) in [("a", true), ("other", false)] {
        let host = format!("{name}.org");
        deploy_as_admin(cluster, stack(name, &[], &[&host]));
        for page in [None, Some(v1::MaintenancePage::default())] {
            let request =
                v1::SetMaintenanceRequest { stack: String::new(), host: host.clone(), page };
            let (is_allowed, _) = cluster.propose(|store, context, changes| {
                crate::ingress::maintenance::set(store, &request, context, changes).unwrap();
                Policy::new(store, &deployer(&[])).authorize_changes(changes).is_ok()
            });
            assert_eq!(is_allowed, is_own);
        }
    }
}

#[test]
fn route_to_the_host_network_needs_the_host_grant() {
    let (mut cluster, routed) = (cluster_at(PROTOCOL_VERSION), stack("a", &[], &["a.test"]));
    let mut on_host = stack("a", &[], &[]);
    container(&mut on_host, "web").network_mode = "host".into();
    declared(&mut on_host, "web").task.get_or_insert_default().networks.clear();
    deploy_as_admin(&mut cluster, on_host);
    let task = crate::testing::task(1, cluster.store.service_by_name("a_web").unwrap(), 1);
    cluster.put(node(1));
    cluster.put(crate::testing::placed(task, 1, v1::TaskState::Running));
    assert_eq!(try_deploy(&mut cluster, &routed, &["domain=*"]), "host", "the old task still runs");
}
