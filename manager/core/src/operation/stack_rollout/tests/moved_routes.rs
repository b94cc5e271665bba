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
    fn report_port(&mut self, port: u32, open: bool) {
        let tasks: Vec<_> = self.cluster.store.service_tasks(self.web().id).cloned().collect();
        for task in tasks {
            let mut status = task.status.clone();
            status.routed_ports = vec![RoutedPort { port, open, ..RoutedPort::default() }];
            self.cluster.apply(vec![Change::Report { task: task.id, status }]);
        }
    }
}

fn working_site() -> Site {
    let mut site = Site::running(&[routed(1, "a.lan", 80)]);
    site.report_port(80, true);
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
        site.report_port(81, is_open);

        let mut supervisor = Supervisor::default();
        site.supervise(&mut supervisor, Duration::ZERO);
        site.supervise(&mut supervisor, Duration::from_secs(60));
        assert_eq!(site.settle(), state, "{case}: {:?}", site.rollout());
    }
}

#[test]
fn rollout_checks_a_moved_port_although_it_replaces_the_tasks() {
    let mut site = working_site();
    // The second deploy finds only tasks of the first version.
    for version in [2, 3] {
        site.submit(&routed(version, "a.lan", 81)).unwrap();
        let web = site.rollout().services.iter().find(|service| service.name == "app_web");
        assert_eq!(web.unwrap().moved_ports, [81]);
    }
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
    for (version, port, http2, warns) in
        [(2, 81, true, true), (2, 81, false, false), (2, 80, true, false), (1, 81, true, false)]
    {
        let mut site = working_site();
        let warnings = site.cluster.with(|store, context| {
            let mut changes = Changes::default();
            let mut spec = routed(version, "a.lan", port);
            declared(&mut spec, "web").routes[0].http2 = http2;
            deploy::deploy_stack(store, spec, true, context, &mut changes).unwrap();
            let options = deploy::WriterOptions::default();
            deploy::check_writers(store, options, context, &mut changes).unwrap()
        });
        assert_eq!(warnings.concat().contains("route a.lan moves to port 81"), warns);
    }
}
