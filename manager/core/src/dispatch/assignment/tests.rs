//! Tests for node assignments.

use shoal_proto::v1::assignment_change::Change;
use shoal_proto::v1::{PayloadKind, PayloadSpec, PortSpec, PublishMode, TaskState};
use shoal_proto::{NodeId, PayloadId, TaskId};

use super::Assignments;
use crate::dispatch::catalog::Catalog;
use crate::store::{Certificate, Key, Meta, Payload, Service, Task};
use crate::testing::{
    Agent, Cluster, attached_task, edge_cluster, network, networked_service, node, placed, port,
    service, spec_of, standalone_container, task, task_spec_of,
};

const HERE: NodeId = NodeId::from_bits(1);

fn assigned(cluster: &Cluster, node: NodeId) -> Assignments {
    Assignments::for_node(&cluster.store, &Catalog::from_store(&cluster.store), node)
}

fn agent(cluster: &Cluster, node: u128) -> Agent {
    let mut agent = Agent::default();
    agent.apply(assigned(cluster, NodeId::from_bits(node)).snapshot());
    agent
}

#[test]
fn includes_standalone_containers_on_node_networks() {
    let mut cluster = Cluster::default();
    for (number, name) in [(1, "near"), (2, "far")] {
        cluster.put(network(number, name, ""));
    }
    cluster.put(standalone_container(1, 1, 1));
    cluster.put(standalone_container(2, 1, 2));
    cluster.put(standalone_container(3, 2, 2));
    let received = |node: u128| {
        let agent = agent(&cluster, node);
        let names = agent.containers.into_values().map(|container| container.names[0].clone());
        (agent.networks.len(), names.collect::<Vec<_>>())
    };
    assert_eq!(received(1), (1, vec!["c1".to_owned(), "c2".to_owned()]));
    assert_eq!(received(2), (2, ["c1", "c2", "c3"].map(str::to_owned).to_vec()));
    assert_eq!(received(3), (0, vec![]));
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
    let web = Service { registry_auth: Some(id), ..service(1, "web", 1) };
    cluster.put(web.clone());
    for (desired, logins) in [(TaskState::Running, 1), (TaskState::Shutdown, 0)] {
        cluster.put(Task { desired, ..placed(task(1, &web, 1), 1, TaskState::Running) });
        assert_eq!(assigned(&cluster, HERE).local.payloads.len(), logins, "{desired:?}");
    }
}

/// Returns the network names, service names and number of tasks assigned to the node.
fn summary(cluster: &Cluster, node: u128) -> (Vec<String>, Vec<String>, usize) {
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
    let near = networked_service(1, 1, false);
    let same_network = networked_service(2, 1, false);
    let far = networked_service(3, 2, false);
    let open = networked_service(4, 3, true);
    cluster.put(attached_task(1, &near, 1, 1, TaskState::Preparing));
    cluster.put(attached_task(2, &same_network, 1, 2, TaskState::Running));
    cluster.put(attached_task(3, &far, 2, 2, TaskState::Running));
    for service in [near, same_network, far, open] {
        cluster.put(service);
    }
    let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
    let services = |numbers: &[u8]| {
        numbers.iter().map(|number| format!("service-{number}")).collect::<Vec<_>>()
    };
    assert_eq!(summary(&cluster, 1), (names(&["near", "front"]), services(&[1, 2, 4]), 1));
    assert_eq!(
        summary(&cluster, 2),
        (names(&["near", "far", "front"]), services(&[1, 2, 3, 4]), 2)
    );
    assert_eq!(summary(&cluster, 3), (names(&["front"]), services(&[4]), 0));

    // A terminated task needs no network but remains assigned to the node.
    cluster.report(TaskId::from_bits(1), TaskState::Failed);
    assert_eq!(summary(&cluster, 1), (names(&["front"]), services(&[4]), 1));
}

#[test]
fn host_mode_port_is_not_sent_to_other_nodes() {
    let mut cluster = Cluster::default();
    let mut web = networked_service(1, 1, true);
    web.ports = vec![PortSpec { mode: PublishMode::Host.into(), ..port(8080) }];
    cluster.put(network(1, "net", ""));
    cluster.put(web);
    assert_eq!(summary(&cluster, 1), (vec![], vec![], 0));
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
        let web = networked_service(1, 1, true);
        cluster.put(Task { desired, ..attached_task(1, &web, 1, 2, state) });
        cluster.put(web);
        assert_eq!(agent(&cluster, 1).serving_count(), endpoints, "{state}, wanted {desired}");
    }
}

#[test]
fn sends_desired_state_but_does_not_echo_status() {
    let mut cluster = Cluster::default();
    let web = networked_service(1, 1, false);
    cluster.put(network(1, "net", ""));
    cluster.put(attached_task(1, &web, 1, 1, TaskState::Assigned));
    let mut catalog = Catalog::from_store(&cluster.store);
    let known = assigned(&cluster, HERE);
    let events = cluster.report(TaskId::from_bits(1), TaskState::Preparing);
    assert!(!catalog.observe(&cluster.store, &events).contains(HERE));
    let received = assigned(&cluster, HERE).since(&known);
    assert!(received.changes.is_empty() && received.shared.is_empty());

    let events = cluster.put(Task { desired: TaskState::Shutdown, ..cluster.task(1).clone() });
    assert!(catalog.observe(&cluster.store, &events).contains(HERE));
    let received = assigned(&cluster, HERE).since(&known).changes;
    let desired = received.iter().map(|change| match &change.change {
        Some(Change::Task(task)) => task.desired_state(),
        _ => TaskState::New,
    });
    assert_eq!(desired.collect::<Vec<_>>(), [TaskState::Shutdown]);
}

#[test]
fn frontend_includes_names_and_aliases() {
    let mut cluster = Cluster::default();
    let mut web = networked_service(1, 1, true);
    web.short_name = "web".into();
    task_spec_of(&mut web).networks[0].aliases = vec!["www".to_owned()];
    spec_of(&mut web).name = "app_web".to_owned();
    cluster.put(web);
    let received = agent(&cluster, 1)
        .services
        .into_values()
        .next()
        .expect("the service is published on this node");
    assert_eq!((received.name.as_str(), received.short_name.as_str()), ("app_web", "web"));
    assert_eq!(received.networks[0].aliases, ["www"]);
}

#[test]
fn private_node_receives_only_the_services_on_its_networks() {
    let mut cluster = Cluster::default();
    cluster.put(node(1));
    cluster.put(node(3));
    cluster.put(edge_cluster(&[&format!("node.id=={HERE}")]));
    for number in 1..=2 {
        cluster.put(network(number, &format!("net-{number}"), ""));
        cluster.put(networked_service(number, number, true));
    }
    cluster.put(attached_task(1, &networked_service(1, 1, true), 1, 2, TaskState::Running));
    let known = |cluster: &Cluster| {
        [1, 2, 3]
            .map(|node| agent(cluster, node))
            .map(|agent| (agent.services.len(), agent.serving_count()))
    };
    assert_eq!(known(&cluster), [(2, 1), (1, 1), (0, 0)]);

    // The old task stays reachable while an update moves its service to another network.
    cluster.put(networked_service(1, 2, true));
    assert_eq!(known(&cluster), [(2, 1), (1, 1), (0, 0)]);
    assert_eq!(agent(&cluster, 1).networks.len(), 2);
}

#[test]
fn only_edge_nodes_hold_certificates_and_challenges() {
    let mut cluster = Cluster::default();
    cluster.put(node(1));
    let id = shoal_proto::CertificateId::from_bits(1);
    cluster.put(Certificate {
        id,
        meta: Meta::default(),
        status: Default::default(),
        pem: Some(Default::default()),
        source: String::new(),
        challenges: [("token".to_owned(), "proof".to_owned())].into(),
        dns_challenges: Vec::new(),
        rejections: 0,
        unused: false,
    });
    let [edge, private] = ["node.role==worker", "node.role==manager"].map(|constraint| {
        cluster.put(edge_cluster(&[constraint]));
        assigned(&cluster, HERE)
    });
    let key = Key::Certificate(id);
    assert!(edge.entry(key).is_some() && private.entry(key).is_none());
    let removal = Some(Change::RemoveCertificate(id.to_string()));
    assert!(private.since(&edge).changes.iter().any(|assigned| assigned.change == removal));
}

#[test]
fn node_learns_the_image_of_an_update_that_has_yet_to_reach_its_task() {
    let old = service(1, "web", 1);
    let updated = |image: &str, constraints: &[&str]| {
        let mut service = Service { spec_version: 2, ..old.clone() };
        let spec = task_spec_of(&mut service);
        let container = spec.container.get_or_insert_default();
        container.image = image.to_owned();
        container.env = vec!["PASSWORD=secret".to_owned()];
        spec.placement.get_or_insert_default().constraints =
            constraints.iter().map(|constraint| (*constraint).to_owned()).collect();
        service
    };

    for (case, service, state, expected) in [
        ("new image", updated("web:2", &[]), TaskState::Running, vec!["web:2"]),
        ("same image", updated(old.image(), &[]), TaskState::Running, vec![]),
        ("may move", updated("web:2", &["node.role==manager"]), TaskState::Running, vec![]),
        ("replaced", updated("web:2", &[]), TaskState::Shutdown, vec![]),
    ] {
        let mut cluster = Cluster::default();
        cluster.put(service);
        cluster.put(placed(task(1, &old, 1), 1, state));

        let here = assigned(&cluster, HERE);
        let containers = here.local.upcoming_tasks.tasks.iter().map(|task| task.spec().container());
        let images: Vec<&str> = containers.clone().map(|container| &*container.image).collect();
        assert_eq!(images, expected, "{case}");
        assert!(containers.into_iter().all(|container| container.env.is_empty()), "{case}");
        let elsewhere = assigned(&cluster, NodeId::from_bits(2));
        assert_eq!(elsewhere.local.upcoming_tasks.tasks, [], "{case}");
    }
}
