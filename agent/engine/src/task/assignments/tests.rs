use std::net::IpAddr;

use shoal_network as net;
use shoal_proto::v1::assignment_change::Change;
use shoal_proto::v1::{
    AssignmentChange, Assignments, Container, ContainerSpec, Endpoint, EndpointState, Network,
    NetworkAttachment, NetworkSpec, PortSpec, PublishMode, ServiceFrontend, Task, TaskSpec,
    TaskState, TaskStatus,
};

use super::*;
use crate::node::Assigned;

fn assignments(full: bool, changes: impl IntoIterator<Item = Change>) -> Assignments {
    let changed = |change| AssignmentChange { change: Some(change) };
    let changes = changes.into_iter().map(changed).collect();
    Assignments { full, sequence: 1, changes, ..Assignments::default() }
}

fn desired(assigned: &Assigned, ports: impl Fn(&str) -> Vec<PortSpec>) -> net::Desired {
    NetworkState::new("own".to_owned()).update(assigned, None, ports, |_| None)
}

#[test]
fn mtu_is_minimum_of_network_and_overlay() {
    for (configured, overlay, expected) in [
        (None, None, None),
        (None, Some(1450), Some(1450)),
        (Some(1400), None, Some(1400)),
        (Some(1400), Some(1450), Some(1400)),
        (Some(9000), Some(1450), Some(1450)),
    ] {
        assert_eq!(mtu(configured, overlay), expected, "{configured:?} {overlay:?}");
    }
    let asks = |mtu| Network {
        spec: Some(NetworkSpec { mtu, ..NetworkSpec::default() }),
        ..Network::default()
    };
    assert_eq!((configured_mtu(&asks(1400)), configured_mtu(&asks(0))), (Some(1400), None));
}

#[test]
fn passes_task_dns_servers_to_engine() {
    let dns = vec!["192.0.2.53".to_owned()];
    let task = Task {
        id: "t".to_owned(),
        spec: Some(TaskSpec {
            container: Some(ContainerSpec { dns, ..ContainerSpec::default() }),
            ..TaskSpec::default()
        }),
        ..Task::default()
    };
    let mut assigned = Assigned::default();
    assigned.update(assignments(true, [Change::Task(task)]));
    let desired = desired(&assigned, |_| Vec::new());
    assert_eq!(desired.containers[0].dns, [IpAddr::from([192, 0, 2, 53])]);
}

#[test]
fn drops_external_names_of_remote_containers() {
    let container = |node: &str| {
        Change::Container(Container {
            id: format!("of-{node}"),
            node_id: node.to_owned(),
            names: vec!["db.1".to_owned(), "mirror.example.com".to_owned(), "web".to_owned()],
            networks: vec![NetworkAttachment {
                network_id: "net".to_owned(),
                address: "10.0.0.9/24".to_owned(),
                aliases: vec!["cache".to_owned(), "example.com.".to_owned()],
                ..NetworkAttachment::default()
            }],
            running: true,
            ..Container::default()
        })
    };
    let mut assigned = Assigned::default();
    assigned.update(assignments(true, [container("other")]));
    let desired = desired(&assigned, |_| Vec::new());
    assert_eq!(desired.remote_containers["of-other"].names, ["db.1", "web"]);
    assert_eq!(desired.remote_containers["of-other"].attachments[0].aliases, ["cache"]);
}

fn host_port(published: u32) -> PortSpec {
    let mut port = PortSpec { target_port: 80, published_port: published, ..Default::default() };
    port.set_mode(PublishMode::Host);
    port
}

/// Returns the assignments for a service `web` with two local tasks and one remote task.
fn web(ports: Vec<PortSpec>) -> [Change; 6] {
    let attachment = |host: u8| NetworkAttachment {
        network_id: "net".to_owned(),
        address: format!("10.0.0.{host}/24"),
        ..NetworkAttachment::default()
    };
    let endpoint = |task: &str, node: &str, slot: u8| {
        Change::Endpoint(Endpoint {
            task_id: task.to_owned(),
            node_id: node.to_owned(),
            slot: slot.into(),
            networks: vec![attachment(slot)],
            service_id: "s".to_owned(),
            state: EndpointState::Ready.into(),
            ..Endpoint::default()
        })
    };
    let task = |id: &str, slot: u64| {
        let (id, service_id, service_name) = (id.to_owned(), "s".to_owned(), "web".to_owned());
        Change::Task(Task { id, service_id, service_name, slot, ..Task::default() })
    };
    let service = ServiceFrontend {
        service_id: "s".to_owned(),
        name: "web".to_owned(),
        ports,
        ..ServiceFrontend::default()
    };
    let [a, b, far] =
        [endpoint("a", "own", 2), endpoint("b", "own", 3), endpoint("far", "other", 4)];
    [task("a", 2), task("b", 3), Change::Frontend(service), far, b, a]
}

#[test]
fn omits_finished_tasks_from_network() {
    let mut assigned = Assigned::default();
    assigned.update(assignments(true, web(Vec::new())));
    let here = |assigned: &Assigned| -> Vec<String> {
        let desired = desired(assigned, |_| Vec::new());
        desired.containers.into_iter().map(|container| container.id).collect()
    };
    assert_eq!(here(&assigned), ["a", "b"]);
    assigned.merge_terminal_statuses(|task| {
        let state = if task == "a" { TaskState::Failed } else { TaskState::Running };
        Some(TaskStatus { state: state.into(), ..TaskStatus::default() })
    });
    assert_eq!(here(&assigned), ["b"]);
}

#[test]
fn allocated_port_forwards_only_to_its_task() {
    let mut assigned = Assigned::default();
    assigned.update(assignments(true, web(vec![host_port(9090), host_port(0)])));
    let allocated = |task: &str| match task {
        "a" => vec![host_port(32_768)],
        "b" => vec![host_port(32_769)],
        _ => Vec::new(),
    };
    let forwards = |desired: &net::Desired| -> Vec<(u16, Vec<String>)> {
        let all = desired.services.values().flat_map(|service| {
            service.ports.iter().map(move |port| (port.published, &service.endpoints))
        });
        let open = all.filter(|(number, _)| *number != 0);
        let tasks = |endpoints: &Vec<net::Endpoint>| {
            endpoints
                .iter()
                .filter(|endpoint| endpoint.local)
                .map(|endpoint| endpoint.task.clone())
                .collect()
        };
        open.map(|(number, endpoints)| (number, tasks(endpoints))).collect()
    };
    let of = |tasks: &[&str]| tasks.iter().map(|task| (*task).to_owned()).collect::<Vec<_>>();
    let desired = desired(&assigned, allocated);
    let expected = [(9090, "a"), (32_768, "a"), (9090, "b"), (32_769, "b")]
        .map(|(port, task)| (port, of(&[task])));
    assert_eq!(forwards(&desired), expected);
}

#[test]
fn outdated_task_keeps_its_own_host_ports() {
    let mut assigned = Assigned::default();
    assigned.update(assignments(true, web(vec![host_port(9090)])));
    let task = Task {
        ports: vec![host_port(7000)],
        spec_version: 1,
        ..assigned.task("a").unwrap().clone()
    };
    // The assignments that release 0.1 has saved have no version.
    for (spec_version, expected) in [(0, 9090), (1, 9090), (2, 7000)] {
        let service = ServiceFrontend::clone(&assigned.frontends["s"]);
        assigned.apply(Change::Frontend(ServiceFrontend { spec_version, ..service }));
        assert_eq!(assigned.fixed_host_ports(&task), [host_port(expected)]);
    }
}
