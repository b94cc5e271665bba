//! Deploys that point a working route to another port.

use shoal_proto::v1::{HttpRoute, RoutedPort};

use super::*;
use crate::dispatch::catalog::discovery::frontend;

fn routed(version: u32, host: &str, port: u32) -> StackSpec {
    let mut spec = app(version);
    declared(&mut spec, "web").routes = vec![HttpRoute {
        host: host.to_owned(),
        path: "/".to_owned(),
        port,
        ..HttpRoute::default()
    }];
    spec
}

impl Site {
    /// Reports whether each port is open, for all tasks.
    fn report_ports(&mut self, ports: &[(u32, bool)]) {
        let report =
            |&(port, open): &(u32, bool)| RoutedPort { port, open, ..RoutedPort::default() };
        let reports: Vec<RoutedPort> = ports.iter().map(report).collect();
        let tasks: Vec<_> = self.cluster.store.service_tasks(self.web().id).cloned().collect();
        for task in tasks {
            let mut status = task.status.clone();
            status.routed_ports.clone_from(&reports);
            self.cluster.apply(vec![Change::Report { task: task.id, status }]);
        }
    }
}

fn working_site() -> Site {
    let mut site = Site::running(&[routed(1, "a.lan", 80)]);
    site.report_ports(&[(80, true)]);
    site
}

#[test]
fn deploy_fails_if_it_moves_a_working_route_to_a_closed_port() {
    for (case, host, is_open, rolls_back, state) in [
        ("closed", "a.lan", false, false, Failed),
        ("closed, with rollback", "a.lan", false, true, RolledBack),
        ("open", "a.lan", true, false, Succeeded),
        ("new route", "b.lan", false, false, Succeeded),
    ] {
        let mut site = working_site();
        site.options.rollback_on_failure = rolls_back;
        site.submit(&routed(1, host, 81)).unwrap();
        site.report_ports(&[(80, true), (81, is_open)]);

        let mut supervisor = Supervisor::default();
        site.supervise(&mut supervisor, Duration::ZERO);
        site.supervise(&mut supervisor, Duration::from_secs(60));
        assert_eq!(site.settle(), state, "{case}: {:?}", site.rollout());
    }
}

#[test]
fn service_update_fails_if_it_moves_a_route_to_a_closed_port() {
    for (is_open, state) in [(false, RolloutState::Failed), (true, RolloutState::Done)] {
        let mut site = working_site();
        let web = site.web();
        let mut spec = ServiceSpec::clone(&web.spec);
        spec.routes[0].port = 81;
        let changes = site.cluster.with(|store, context| {
            let mut changes = Changes::default();
            deploy::update_service(store, &web, 0, spec, context, &mut changes).unwrap();
            changes
        });
        site.cluster.apply(changes.into_vec());
        site.report_ports(&[(81, is_open)]);

        let mut watcher = Tracker::new(targets(site.rollout()).collect(), Duration::ZERO);
        let (store, now) = (&site.cluster.store, site.cluster.now);
        watcher.poll(store, now, Duration::ZERO);
        assert_eq!(watcher.poll(store, now, Duration::from_secs(60)).state(), state);
    }
}

#[test]
fn closed_port_fails_a_retry_but_not_a_deploy_of_another_service() {
    let mut site = working_site();
    let mut spec = routed(1, "a.lan", 81);
    site.report_ports(&[(81, false)]);
    for _ in 0..2 {
        site.submit(&spec).unwrap();
        let mut supervisor = Supervisor::default();
        site.supervise(&mut supervisor, Duration::ZERO);
        site.supervise(&mut supervisor, Duration::from_secs(60));
        assert_eq!(site.settle(), Failed);
    }

    declared(&mut spec, "db").labels.insert("changed".to_owned(), String::new());
    site.submit(&spec).unwrap();
    assert_eq!(site.rollout().already_failing, ["app_web"]);
}

#[test]
fn running_tasks_keep_their_port_until_they_are_replaced() {
    let mut site = working_site();
    let first = site.web().spec_version;
    let port_of_first =
        |site: &Site| frontend(&site.cluster.store, &site.web()).routes_to(first)[0].port;

    site.submit(&routed(1, "a.lan", 81)).unwrap();
    assert_eq!(port_of_first(&site), 81);
    for (version, port) in [(2, 82), (3, 83)] {
        site.submit(&routed(version, "a.lan", port)).unwrap();
        assert_eq!(port_of_first(&site), 81);
    }
}

#[test]
fn deploy_warns_if_the_running_tasks_cannot_keep_their_port() {
    for (case, version, port, http2, warns) in [
        ("new port", 2, 81, false, false),
        ("new port and HTTP/2", 2, 81, true, true),
        ("same port", 2, 80, true, false),
        ("same tasks", 1, 81, true, false),
    ] {
        let mut site = working_site();
        site.cluster.put(node(1));

        let warnings = site.cluster.with(|store, context| {
            let mut changes = Changes::default();
            let mut spec = routed(version, "a.lan", port);
            declared(&mut spec, "web").routes[0].http2 = http2;
            deploy::deploy_stack(store, spec, true, context, &mut changes).unwrap();
            let options = deploy::WriterOptions::default();
            deploy::check_writers(store, options, context, &mut changes).unwrap()
        });
        assert_eq!(warnings.concat().contains("route a.lan moves to port 81"), warns, "{case}");
    }
}
