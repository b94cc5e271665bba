//! Decides which routed ports a task waits for before it counts as running.
//!
//! A task waits for every port of its service's routes, except for the ports without which an
//! earlier task has run. A route whose port never opens thus blocks neither updates nor restarts.
//! If that leaves no port, a task waits for any listener, provided that the earlier task had one.
//!
//! A task that only repeats an earlier task needs just one routed port. A port that no longer opens,
//! such as that of a setup wizard, must not keep the other routes down.

use std::sync::Arc;

use shoal_proto::v1::{HttpRoute, PortGate, TaskSpec, TaskState, UpdateState};

use crate::ingress::former_routes;
use crate::store::{Service, Store, Task};

/// Maximum number of a service's tasks that are examined, besides the task's predecessors.
const MAX_EXAMINED_TASKS: usize = 64;

/// Returns the gate for the task's assignment, or `None` if the task must not wait.
pub(super) fn for_task(store: &Store, task: &Task) -> Option<PortGate> {
    let service = store.service(task.service)?;
    let is_routed = service.routes().iter().any(|route| route.target_port().is_some());
    if !is_routed || service.is_job() || task.state().is_terminal() {
        return None;
    }
    // From its start on, the task's own status shows which ports it waits for.
    if task.state() >= TaskState::Running {
        return Some(PortGate::default());
    }

    let predecessors = task.predecessors.iter().filter_map(|earlier| store.task(earlier.task));
    let siblings = store.service_tasks(service.id).take(MAX_EXAMINED_TASKS);
    let others: Vec<&Arc<Task>> =
        predecessors.chain(siblings).filter(|other| other.id != task.id).collect();
    let has_same_spec = |other: &Task| other.spec_version == task.spec_version;

    // After a rollback, the tasks of the restored spec know better than the newest tasks.
    let reporting = others.iter().filter(|other| !other.status.routed_ports.is_empty());
    let model = reporting.max_by_key(|other| (has_run(other), has_same_spec(other), other.order()));
    if let Some(model) = model {
        let unused_ports = unused_ports(store, service, model);
        if others.iter().any(|other| repeats(service, task, other)) {
            return Some(PortGate { unused_ports, any_routed_port: true, any_listener: false });
        }

        let mut routed = service.routes().iter().filter_map(HttpRoute::target_port);
        let are_all_unused = routed.all(|port| unused_ports.contains(&port.into()));
        if are_all_unused && model.status.has_listener() {
            return Some(PortGate { any_listener: true, ..PortGate::default() });
        }
        return Some(PortGate { unused_ports, ..PortGate::default() });
    }

    // The ports of a task that has ended may be unknown. Its service must be able to return.
    let has_run_before =
        others.iter().any(|other| has_same_spec(other) && other.status.run_seconds > 0);
    (!has_run_before).then(PortGate::default)
}

/// Returns whether `task` runs the spec of `earlier` again, and no update is testing that spec.
fn repeats(service: &Service, task: &Task, earlier: &Task) -> bool {
    if earlier.spec_version != task.spec_version {
        // `service restart` is an update that changes nothing but this counter.
        let force_update = task.spec.force_update;
        return force_update > earlier.spec.force_update
            && has_run(earlier)
            && *task.spec == TaskSpec { force_update, ..TaskSpec::clone(&earlier.spec) };
    }

    let is_current = task.spec_version == service.spec_version;
    match service.update.state() {
        UpdateState::Updating if is_current => false,
        UpdateState::Paused if is_current => has_run(earlier),
        // A crash loop pushes the last task that has run out of the history.
        _ => has_run(earlier) || earlier.state().is_terminal(),
    }
}

/// Returns the routed ports that `model` has neither opened nor waited for, except those to which a
/// route has moved since.
fn unused_ports(store: &Store, service: &Service, model: &Task) -> Vec<u32> {
    let unused = model.status.routed_ports.iter().filter(|port| !port.open && !port.expected);
    let mut ports: Vec<u32> = unused.map(|port| port.port).collect();
    if ports.is_empty() {
        return ports;
    }

    // A running task also reports a port that is routed only for the spec that replaces it.
    let routes = former_routes::declared(store, service, model.spec_version);
    let moved = former_routes::moved_ports(routes, service.routes());
    ports.retain(|port| routes.iter().any(|route| route.port == *port) && !moved.contains(port));
    ports
}

/// Returns whether a task is running, or has ended after it was running.
fn has_run(task: &Task) -> bool {
    task.state() == TaskState::Running || task.status.run_seconds > 0
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::RoutedPort;

    use super::*;
    use crate::store::{Meta, Revision, RevisionId};
    use crate::testing::{Cluster, service, task};

    fn with_routes(ports: &[u32], spec_version: u64) -> Service {
        let route = |port: &u32| HttpRoute {
            host: format!("p{port}.test"),
            port: *port,
            ..HttpRoute::default()
        };
        let mut web = Service { spec_version, ..service(1, "web", 1) };
        Arc::make_mut(&mut web.spec).routes = ports.iter().map(route).collect();
        web
    }

    /// Returns a cluster in which spec 1 routes the ports 80 and 81, and spec 2 adds port 82.
    fn updating_cluster() -> (Cluster, Service) {
        let mut cluster = Cluster::default();
        let web = with_routes(&[80, 81, 82], 2);
        cluster.put(web.clone());
        for version in [&with_routes(&[80, 81], 1), &web] {
            cluster.put(Revision {
                id: RevisionId { service: web.id, number: version.spec_version },
                meta: Meta::default(),
                spec: Arc::clone(&version.spec),
                spec_version: version.spec_version,
                origin: String::new(),
                restored: None,
                failed: false,
                has_new_ports: false,
                user: String::new(),
                stack_revision: None,
            });
        }
        (cluster, web)
    }

    #[test]
    fn task_waits_only_for_ports_that_are_new_or_were_open() {
        let closed = |port| RoutedPort { port, ..RoutedPort::default() };
        let open = |port| RoutedPort { open: true, ..closed(port) };
        let expected = |port| RoutedPort { expected: true, ..closed(port) };

        for (case, earlier_tasks, unused) in [
            ("first deploy", vec![], Some(vec![])),
            ("never open", vec![(1, vec![open(80), closed(81)])], Some(vec![81])),
            ("closed again", vec![(1, vec![expected(80), open(81)])], Some(vec![])),
            ("new port", vec![(1, vec![open(80), closed(82)])], Some(vec![])),
            ("route added to a running task", vec![(2, vec![closed(82)])], Some(vec![82])),
            ("rollback", vec![(2, vec![closed(81)]), (3, vec![open(81)])], Some(vec![81])),
            ("restart with unknown ports", vec![(2, vec![])], None),
            ("update with unknown ports", vec![(1, vec![])], Some(vec![])),
        ] {
            let (mut cluster, web) = updating_cluster();
            for (number, (spec_version, ports)) in (1..).zip(earlier_tasks) {
                let mut earlier = Task { spec_version, ..task(number, &web, 1) };
                earlier.status.routed_ports = ports;
                earlier.status.run_seconds = 60;
                cluster.put(earlier);
            }

            let gate = for_task(&cluster.store, &Task { spec_version: 2, ..task(9, &web, 1) });
            assert_eq!(gate.map(|gate| gate.unused_ports), unused, "{case}");
        }
    }

    #[test]
    fn task_waits_for_an_unused_port_to_which_a_route_has_moved() {
        let (mut cluster, mut web) = updating_cluster();
        Arc::make_mut(&mut web.spec).routes[0].port = 81;
        cluster.put(web.clone());
        let mut earlier = Task { spec_version: 1, ..task(1, &web, 1) };
        earlier.status.routed_ports = vec![RoutedPort { port: 81, ..RoutedPort::default() }];
        cluster.put(earlier);

        assert_eq!(for_task(&cluster.store, &task(9, &web, 1)), Some(PortGate::default()));
    }

    #[test]
    fn one_port_suffices_unless_an_update_tests_the_spec() {
        for (case, state, earlier_version, restarts, suffices) in [
            ("crash", UpdateState::Completed, 2, 0, true),
            ("rollback", UpdateState::RollingBack, 2, 0, true),
            ("service restart", UpdateState::Updating, 1, 1, true),
            ("first task of an update", UpdateState::Updating, 1, 0, false),
            ("later task of an update", UpdateState::Updating, 2, 0, false),
        ] {
            let (mut cluster, mut web) = updating_cluster();
            web.update.set_state(state);
            cluster.put(web.clone());
            let mut earlier = Task { spec_version: earlier_version, ..task(1, &web, 1) };
            earlier.status.routed_ports = vec![RoutedPort { port: 80, ..RoutedPort::default() }];
            earlier.status.run_seconds = 60;
            cluster.put(earlier);

            let mut new = Task { spec_version: 2, ..task(9, &web, 1) };
            Arc::make_mut(&mut new.spec).force_update += restarts;
            assert_eq!(for_task(&cluster.store, &new).unwrap().any_routed_port, suffices, "{case}");
        }
    }

    #[test]
    fn update_without_a_used_port_waits_for_a_listener_if_there_was_one() {
        for (other_ports, waits) in [(vec![90], true), (vec![], false)] {
            let (mut cluster, _) = updating_cluster();
            let web = with_routes(&[80], 2);
            cluster.put(web.clone());
            let mut earlier = Task { spec_version: 1, ..task(1, &web, 1) };
            earlier.status.routed_ports =
                vec![RoutedPort { port: 80, other_ports, ..RoutedPort::default() }];
            cluster.put(earlier);

            let gate = for_task(&cluster.store, &task(9, &web, 1)).unwrap();
            assert_eq!((gate.any_listener, gate.unused_ports.is_empty()), (waits, waits));
        }
    }
}
