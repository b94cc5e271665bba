//! Image updates of the migration and the web service, which share the tag `app:1`.

mod caution;
mod polling;

use shoal_proto::v1::{
    ApplyImageUpdateRequest, CheckImageTagResponse, DeployStackRequest, ImageLimit,
    ImageUpdateMode, ImageUpdatePolicy, ImageUpdateState, Maintenance, RunState,
};

use super::*;
use crate::alert::Evaluator;
use crate::git_source::image_update::{self, ApplyError, CheckOutcome, Poller};
use crate::stack::history::drift;

fn auto() -> ImageUpdatePolicy {
    ImageUpdatePolicy { mode: ImageUpdateMode::Auto.into(), ..ImageUpdatePolicy::default() }
}

fn following(mut spec: StackSpec, digest: &str, policy: &ImageUpdatePolicy) -> StackSpec {
    for name in ["migrate", "web"] {
        let service = declared(&mut spec, name);
        container(service).image = format!("app:1@{digest}");
        service.image_update = Some(policy.clone());
    }
    // Each step has a new leader, which restarts the monitor period.
    declared(&mut spec, "web").update.get_or_insert_default().monitor =
        Some(proto_duration(Duration::ZERO));
    spec
}

fn resolved(digest: &str, same_as: &[&str]) -> CheckOutcome {
    let same_as = same_as.iter().map(|other| (*other).to_owned()).collect();
    CheckOutcome::Resolved(CheckImageTagResponse {
        digest: digest.to_owned(),
        same_as,
        ..Default::default()
    })
}

impl Site {
    fn following(policy: &ImageUpdatePolicy) -> Self {
        Self::running(&[following(app(1), "a", policy)])
    }

    /// Lets a new leader check the tags and start an update. Returns whether it has written anything.
    fn poll(&mut self, outcome: &CheckOutcome) -> bool {
        self.started.clear();
        self.cluster.store = Store::restore(self.cluster.store.snapshot()).unwrap();
        let (mut poller, mut events) = (Poller::default(), 0);
        for check in poller.due_checks(&self.cluster.store, Duration::ZERO, self.cluster.now) {
            let ((), changes) = self.cluster.propose(|store, context, changes| {
                image_update::record(store, &check, outcome, context, changes);
            });
            events += self.cluster.apply(changes).len();
            poller.finish(&check, outcome, Duration::ZERO, 0);
        }
        let changes =
            self.cluster.with(|store, context| poller.start_update(store, Duration::ZERO, context));
        events + self.cluster.apply(changes.into_vec()).len() > 0
    }

    fn push(&mut self, digest: &str) -> StackRolloutState {
        self.poll(&resolved(digest, &[]));
        self.settle()
    }

    fn listed(&self) -> (ImageUpdateState, String) {
        let web = image_update::list(&self.cluster.store, None, self.cluster.now).pop().unwrap();
        (web.state(), web.message)
    }

    fn apply_image(&mut self, retry: bool) -> Result<StackRolloutState, ApplyError> {
        let (web, request) = (self.web(), ApplyImageUpdateRequest { retry, ..Default::default() });
        self.cluster.commit(|store, context, changes| {
            image_update::apply(store, &web, &request, None, context, changes)
        })?;
        Ok(self.settle())
    }

    fn alerts_of(&mut self, evaluator: &mut Evaluator) -> Vec<String> {
        *evaluator = self.cluster.commit(|store, context, changes| {
            evaluator.run(store, &Default::default(), context, changes)
        });
        self.cluster.store.alerts().map(|alert| alert.condition.name()).collect()
    }

    pub(super) fn edit_service(&mut self, name: &str, edit: impl FnOnce(&mut Service)) {
        let mut service = Service::clone(self.cluster.store.service_by_name(name).unwrap());
        edit(&mut service);
        self.cluster.put(service);
    }

    /// Returns the web image and the number of warnings of a deploy that has resolved `digest`.
    fn deployed_image(&self, digest: &str, keep_followed_images: bool) -> (String, usize) {
        let request = DeployStackRequest { keep_followed_images, ..Default::default() };
        let mut spec = following(app(1), digest, &auto());
        let warnings = deploy::keep_followed_images(&self.cluster.store, &request, &mut spec);
        (container(declared(&mut spec, "web")).image.clone(), warnings.len())
    }
}

#[test]
fn new_image_is_one_revision_that_a_stale_deploy_keeps() {
    for app in [app, app_with_job] {
        let mut site = Site::running(&[following(app(1), "a", &auto())]);
        assert_eq!(site.push("b"), Succeeded);
        assert_eq!(site.started, ["app:1@b"; 3]);
        assert_eq!((site.stack().revision, site.listed().0), (2, ImageUpdateState::Current));
        assert_eq!(site.deployed_image("a", true), ("app:1@b".to_owned(), 0));
        assert_eq!(site.deployed_image("c", false), ("app:1@c".to_owned(), 0));
        site.push("b");
        site.push("a");
        assert_eq!(site.serving(), ["app:1@a"; 2], "the publisher has moved the tag back");
    }
}

#[test]
fn broken_image_is_tried_once() {
    let web_only = |action: UpdateFailureAction| {
        let mut spec = following(app(1), "a", &auto());
        *declared(&mut spec, "migrate") = declared(&mut app(1), "migrate").clone();
        declared(&mut spec, "web").update.get_or_insert_default().set_failure_action(action);
        spec
    };
    for spec in [
        following(app(1), "a", &auto()),
        following(app_with_job(1), "a", &auto()),
        web_only(UpdateFailureAction::Pause),
        web_only(UpdateFailureAction::Rollback),
    ] {
        let mut site = Site { broken: "app:1@b", ..Site::running(&[spec]) };
        assert_eq!(site.push("b"), RolledBack);
        // Unlike the migration, a web task has a restart policy.
        if site.rollout().images.len() == 1 {
            site.started.dedup();
        }
        assert_eq!(site.started, ["app:1@b"]);
        assert_eq!(site.alerts_of(&mut Evaluator::default()), ["image_update_failed"]);
        assert!(!site.poll(&resolved("b", &[])));
        assert_eq!(site.deployed_image("b", false), ("app:1@a".to_owned(), 2));
        site.poll(&resolved("attested", &["b"]));
        assert_eq!(site.listed().0, ImageUpdateState::Rejected);
        assert_eq!(site.push("c"), Succeeded);
        assert!(site.alerts_of(&mut Evaluator::default()).is_empty());
        site.push("b");
        assert_eq!(site.serving(), ["app:1@c"; 2]);
        assert!(matches!(site.apply_image(false), Err(ApplyError::Rejected(_))));
        site.broken = "";
        assert_eq!(site.apply_image(true).unwrap(), Succeeded);
        assert_eq!(site.serving(), ["app:1@b"; 2]);
    }
}

#[test]
fn no_way_back_is_undone_by_the_next_check() {
    let of_stack: fn(&mut Site) = |site| _ = site.roll_back(RollbackOptions::default());
    let of_service: fn(&mut Site) = |site| {
        let web = site.web();
        site.cluster.commit(|store, context, changes| {
            deploy::roll_back_service(store, &web, 0, SecretChoice::Keep.into(), context, changes)
                .unwrap()
        });
    };
    let as_in_a_restore: fn(&mut Site) = |site| _ = site.deploy(&following(app(1), "a", &auto()));
    for (go_back, deployed) in
        [(of_stack, "app:1@a"), (of_service, "app:1@a"), (as_in_a_restore, "app:1@b")]
    {
        let mut site = Site::following(&auto());
        site.push("b");
        go_back(&mut site);
        site.settle();
        site.push("b");
        assert_eq!(site.serving(), ["app:1@a"; 2]);
        assert_eq!(site.deployed_image("b", false).0, deployed);
        assert!(site.alerts_of(&mut Evaluator::default()).is_empty());
        site.push("c");
        assert_eq!(site.serving(), ["app:1@c"; 2]);
    }
}

#[test]
fn update_and_rollback_keep_edits_limits_and_stopped_services() {
    let mut spec = following(app(1), "a", &auto());
    spec.services.extend(stack_spec("app", &["tool"]).services);
    let mut site = Site { broken: "app:1@c", ..Site::running(&[spec]) };
    site.edit_service("app_tool", |tool| {
        tool.run.set_state(RunState::Stopped);
        tool.run.changed_at = Some(tool.meta.created_at);
    });
    let limit = |image: &str| ImageLimit { image: image.to_owned(), reader: None };
    site.edit_service("app_web", |web| web.image_limits = vec![limit("app:1@a")]);
    let web = site.web();
    site.cluster.commit(|store, context, changes| {
        let spec = ServiceSpec { sticky: true, ..(*web.spec).clone() };
        deploy::update_service(store, &web, 0, spec, context, changes).unwrap();
        drift::record_edits(store, None, context, changes);
    });
    let edits = drift::of(&site.cluster.store, site.stack());
    assert_eq!(edits.len(), 1);
    assert_eq!([site.push("b"), site.push("c")], [Succeeded, RolledBack]);
    assert_eq!(drift::of(&site.cluster.store, site.stack()), edits);
    assert!(site.web().image_limits.contains(&limit("app:1@b")));
    assert!(site.cluster.store.service_by_name("app_tool").unwrap().is_stopped());
}

#[test]
fn update_waits_for_maintenance_and_stopped_services() {
    let mut site = Site::following(&auto());
    let maintenance = vec![Maintenance { page: Some(Default::default()), host: String::new() }];
    site.cluster.put(Stack { maintenance, ..site.stack().clone() });
    site.push("b");
    assert_eq!(site.listed().1, "waiting, because the stack is in maintenance");
    site.cluster.put(Stack { maintenance: Vec::new(), ..site.stack().clone() });
    for name in ["app_db", "app_web"] {
        site.edit_service(name, |service| service.run.set_state(RunState::Stopped));
        assert_eq!(site.listed().1, format!("waiting, because service {name} is not running"));
        assert!(matches!(site.apply_image(false), Err(ApplyError::Held(_))));
        site.edit_service(name, |service| service.run.set_state(RunState::Started));
    }
    site.push("b");
    assert_eq!(site.serving(), ["app:1@b"; 2]);
}

#[test]
fn stop_during_an_update_restores_the_image_without_rejecting_the_new() {
    let mut site = Site { min_serving: 0, ..Site::following(&auto()) };
    site.poll(&resolved("b", &[]));
    site.edit_service("app_web", |web| web.run.set_state(RunState::Stopped));
    assert_eq!(site.settle(), RolledBack);
    let web = site.web();
    assert!(web.is_stopped() && web.image() == "app:1@a" && web.image_update.rejected.is_empty());
}

#[test]
fn deploy_that_interrupts_an_update_does_not_roll_back_to_its_image() {
    let mut site = Site { broken: "app:1@b", ..Site::following(&auto()) };
    site.options.rollback_on_failure = true;
    site.poll(&resolved("b", &[]));
    assert_eq!(site.deploy(&following(app(2), "b", &auto())), RolledBack);
    site.push("b");
    assert_eq!(site.web().image(), "app:1@a");
}

#[test]
fn update_fails_only_for_another_service_that_it_breaks() {
    let spec = prior_failures::with_search(following(app(1), "a", &auto()));
    let mut site = Site::running(std::slice::from_ref(&spec));
    site.break_search();
    assert_eq!(site.push("b"), Succeeded);
    assert_eq!(site.rollout().already_failing, ["app_search"]);

    let mut site = Site::running(&[spec]);
    site.poll(&resolved("b", &[]));
    site.break_search();
    assert_eq!(site.settle(), RollbackFailed);
    assert_eq!(site.web().image(), "app:1@a");
}

#[test]
fn image_that_fails_its_requests_is_not_rolled_back_onto_an_untested_schema() {
    for (served, state, image) in [(50, RolledBack, "app:1@a"), (0, RollbackFailed, "app:1@b")] {
        let mut site = Site::following(&auto());
        assert_eq!(site.push("b"), Succeeded);

        assert_eq!(site.judge(shoal_proto::v1::TrafficOutcome::NeverWorked, served), state);
        assert_eq!(site.serving(), [image; 2]);
    }
}
