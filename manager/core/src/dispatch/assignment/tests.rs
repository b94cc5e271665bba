//! Tests for node assignments.

use shoal_proto::v1::assignment_change::Change;
use shoal_proto::v1::{PayloadKind, PayloadSpec, PortSpec, PublishMode, TaskState};
use shoal_proto::{NodeId, PayloadId, TaskId};

use super::Assignments;
use crate::dispatch::catalog::Catalog;
use crate::store::{Meta, Payload, Service, Task};
use crate::testing::{
    Agent, Cluster, at_work, lone, network, placed, port, reachable, service, spec_of, task,
    task_spec_of,
};

const HERE: NodeId = NodeId::from_bits(1);

fn assigned(cluster: &Cluster, node: NodeId) -> Assignments {
    Assignments::of(&cluster.store, &Catalog::of(&cluster.store), node)
}

fn agent(cluster: &Cluster, node: u128) -> Agent {
    let mut agent = Agent::default();
    agent.take(assigned(cluster, NodeId::from_bits(node)).all());
    agent
}

#[test]
fn includes_standalone_containers_on_node_networks() {
    let mut cluster = Cluster::default();
    for (number, name) in [(1, "near"), (2, "far")] {
        cluster.put(network(number, name, ""));
    }
    cluster.put(lone(1, 1, 1));
    cluster.put(lone(2, 1, 2));
    cluster.put(lone(3, 2, 2));
    let told = |node: u128| {
        let agent = agent(&cluster, node);
        let names = agent.containers.into_values().map(|one| one.names[0].clone());
        (agent.networks.len(), names.collect::<Vec<_>>())
    };
    assert_eq!(told(1), (1, vec!["c1".to_owned(), "c2".to_owned()]));
    assert_eq!(told(2), (2, ["c1", "c2", "c3"].map(str::to_owned).to_vec()));
    assert_eq!(told(3), (0, vec![]));
}

#[test]
fn credentials_are_assigned_only_while_task_should_run() {
    let mut cluster = Cluster::default();
    let (id, kind) = (PayloadId::from_bits(1), PayloadKind::ServiceLogin.into());
    let spec = PayloadSpec { kind, name: "registry".to_owned(), ..PayloadSpec::default() }.into();
    cluster.put(Payload {
        id,
        meta: Meta::default(),
        spec,
        number: 1,
        data: [1].into(),
        stack: None,
    });
    let web = Service { login: Some(id), ..service(1, "web", 1) };
    cluster.put(web.clone());
    for (desired, logins) in [(TaskState::Running, 1), (TaskState::Shutdown, 0)] {
        cluster.put(Task { desired, ..placed(task(1, &web, 1), 1, TaskState::Running) });
        assert_eq!(assigned(&cluster, HERE).own.payloads.len(), logins, "{desired:?}");
    }
}

/// Returns the network names, service names and number of tasks assigned to the node.
fn told(cluster: &Cluster, node: u128) -> (Vec<String>, Vec<String>, usize) {
    let agent = agent(cluster, node);
    let networks = agent.networks.into_values().map(|network| network.spec.unwrap().name);
    let services = agent.services.into_values().map(|service| service.name);
    (networks.collect(), services.collect(), agent.tasks.len())
}

#[test]
fn includes_reachable_services_and_published_ports() {
    let mut cluster = Cluster::default();
    for (number, name) in [(1, "near"), (2, "far"), (3, "front")] {
        cluster.put(network(number, name, ""));
    }
    let near = reachable(1, 1, false);
    let beside = reachable(2, 1, false);
    let far = reachable(3, 2, false);
    let open = reachable(4, 3, true);
    cluster.put(at_work(1, &near, 1, 1, TaskState::Preparing));
    cluster.put(at_work(2, &beside, 1, 2, TaskState::Running));
    cluster.put(at_work(3, &far, 2, 2, TaskState::Running));
    for service in [near, beside, far, open] {
        cluster.put(service);
    }
    let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
    let services = |numbers: &[u8]| {
        numbers.iter().map(|number| format!("service-{number}")).collect::<Vec<_>>()
    };
    assert_eq!(told(&cluster, 1), (names(&["near", "front"]), services(&[1, 2, 4]), 1));
    assert_eq!(told(&cluster, 2), (names(&["near", "far", "front"]), services(&[1, 2, 3, 4]), 2));
    assert_eq!(told(&cluster, 3), (names(&["front"]), services(&[4]), 0));

    // A terminated task needs no network but remains assigned to the node.
    cluster.report(TaskId::from_bits(1), TaskState::Failed);
    assert_eq!(told(&cluster, 1), (names(&["front"]), services(&[4]), 1));
}

#[test]
fn host_mode_port_is_not_sent_to_other_nodes() {
    let mut cluster = Cluster::default();
    let mut web = reachable(1, 1, true);
    web.ports = vec![PortSpec { mode: PublishMode::Host.into(), ..port(8080) }];
    cluster.put(network(1, "net", ""));
    cluster.put(web);
    assert_eq!(told(&cluster, 1), (vec![], vec![], 0));
}

#[test]
fn endpoint_accepts_connections_only_while_running_and_not_stopping() {
    use TaskState::{Complete, Failed, Remove, Running, Shutdown, Starting};
    for (state, desired, endpoints) in [
        (Starting, Running, 0),
        (Running, Running, 1),
        (Running, Shutdown, 0),
        (Running, Remove, 0),
        (Complete, Running, 0),
        (Failed, Running, 0),
    ] {
        let mut cluster = Cluster::default();
        let web = reachable(1, 1, true);
        cluster.put(Task { desired, ..at_work(1, &web, 1, 2, state) });
        cluster.put(web);
        assert_eq!(agent(&cluster, 1).answering(), endpoints, "{state}, wanted {desired}");
    }
}

#[test]
fn sends_desired_state_but_does_not_echo_status() {
    let mut cluster = Cluster::default();
    let web = reachable(1, 1, false);
    cluster.put(network(1, "net", ""));
    cluster.put(at_work(1, &web, 1, 1, TaskState::Assigned));
    let mut catalog = Catalog::of(&cluster.store);
    let known = assigned(&cluster, HERE);
    let events = cluster.report(TaskId::from_bits(1), TaskState::Preparing);
    assert!(!catalog.observe(&cluster.store, &events).has(HERE));
    let told = assigned(&cluster, HERE).since(&known);
    assert!(told.changes.is_empty() && told.shared.is_empty());

    let events = cluster.put(Task { desired: TaskState::Shutdown, ..cluster.task(1).clone() });
    assert!(catalog.observe(&cluster.store, &events).has(HERE));
    let told = assigned(&cluster, HERE).since(&known).changes;
    let desired = told.iter().map(|change| match &change.change {
        Some(Change::Task(task)) => task.desired_state(),
        _ => TaskState::New,
    });
    assert_eq!(desired.collect::<Vec<_>>(), [TaskState::Shutdown]);
}

#[test]
fn frontend_includes_names_and_aliases() {
    let mut cluster = Cluster::default();
    let mut web = reachable(1, 1, true);
    web.short_name = "web".into();
    task_spec_of(&mut web).networks[0].aliases = vec!["www".to_owned()];
    spec_of(&mut web).name = "app_web".to_owned();
    cluster.put(web);
    let told = agent(&cluster, 1).services.into_values().next().expect("the service is published on this node");
    assert_eq!((told.name.as_str(), told.short_name.as_str()), ("app_web", "web"));
    assert_eq!(told.networks[0].aliases, ["www"]);
}
