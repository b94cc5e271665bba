//! A rollout fails neither for Shoal's own waiting, nor for the error of the revision before it.

use shoal_proto::v1::{HttpRoute, TrafficOutcome, TrafficVerdict, UpdateState};

use super::*;

impl Site {
    /// Deploys `spec` with a timeout of 15 minutes, and runs for half an hour. Tasks of the image
    /// `slow` report nothing meanwhile.
    fn deploy_for_half_an_hour(&mut self, spec: &StackSpec, slow: &str) {
        self.options.rollback_on_failure = true;
        self.options.timeout = Some(proto_duration(Duration::from_secs(900)));
        self.submit(spec).unwrap();

        let mut supervisor = Supervisor::default();
        for round in 0..60 {
            self.cluster.now += Duration::from_secs(30);
            let control = self
                .cluster
                .with(|store, context| Control::new(store).run(store, Duration::ZERO, context));
            self.cluster.apply(control.changes);
            self.supervise(&mut supervisor, Duration::from_secs(30 * round));

            let tasks: Vec<_> = self.cluster.store.tasks().cloned().collect();
            let others = tasks.iter().filter(|task| image(task) != slow);
            let reports = others.filter_map(|task| self.advance(task)).collect();
            self.cluster.apply(reports);
        }
    }
}

#[test]
fn timeout_does_not_count_the_grace_period_of_an_old_task() {
    let mut spec = app(1);
    let grace_period = Some(proto_duration(Duration::from_secs(3600)));
    container(declared(&mut spec, "db")).stop_grace_period = grace_period;
    let mut site = Site::running(&[spec.clone()]);

    container(declared(&mut spec, "db")).image = "db:2".to_owned();
    site.deploy_for_half_an_hour(&spec, "db:1");
    assert!(site.started.is_empty(), "{:?}", site.started);
    assert_eq!(site.settle(), Succeeded, "{:?}", site.rollout());
}

#[test]
fn timeout_does_not_count_the_delay_between_replicas() {
    let mut spec = app(2);
    let update = declared(&mut spec, "web").update.get_or_insert_default();
    update.delay = Some(proto_duration(Duration::from_secs(3600)));
    let mut site = Site::running(&[app(1)]);

    site.deploy_for_half_an_hour(&spec, "");
    assert_eq!(site.started, ["db:2", "migrate:2", "web:2"]);
    assert_eq!(site.rollout().state(), InProgress, "{:?}", site.rollout());
}

#[test]
fn corrected_route_does_not_inherit_the_error_of_a_paused_update() {
    let routed = |port| {
        let mut spec = app(1);
        let (host, path) = ("a.lan".to_owned(), "/".to_owned());
        declared(&mut spec, "web").routes =
            vec![HttpRoute { host, path, port, ..Default::default() }];
        spec
    };
    for outcome in [None, Some(TrafficOutcome::NeverWorked)] {
        let mut site = Site::running(&[routed(3000)]);
        site.edit_service("app_web", |web| {
            web.update.set_state(UpdateState::Paused);
            web.update.message = "port 3000 does not work".to_owned();
            web.update.traffic = outcome.map(|outcome| TrafficVerdict {
                outcome: outcome.into(),
                spec_version: web.spec_version,
                ..TrafficVerdict::default()
            });
        });

        site.options.rollback_on_failure = true;
        site.submit(&routed(8000)).unwrap();
        site.supervise(&mut Supervisor::default(), Duration::ZERO);
        assert_eq!(site.settle(), Succeeded, "{:?}", site.rollout());
        assert!(site.started.is_empty(), "{:?}", site.started);
    }
}
