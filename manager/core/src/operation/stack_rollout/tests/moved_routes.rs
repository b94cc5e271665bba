//! Deploys that point a working route to another port.

use shoal_proto::v1::{HttpRoute, RoutedPort};

use super::*;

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
fn deploy_warns_if_a_route_moves_before_the_tasks_are_replaced() {
    for (version, port, warns) in [(2, 81, true), (2, 80, false), (1, 81, false)] {
        let mut site = working_site();
        let warnings = site.cluster.with(|store, context| {
            let mut changes = Changes::default();
            let spec = routed(version, "a.lan", port);
            deploy::deploy_stack(store, spec, true, context, &mut changes).unwrap();
            let options = deploy::WriterOptions::default();
            deploy::check_writers(store, options, context, &mut changes).unwrap()
        });
        assert_eq!(warnings.concat().contains("route a.lan moves to port 81"), warns);
    }
}
