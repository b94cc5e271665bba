//! Automatic rollbacks keep the access rules of routes, or stop.

use std::collections::BTreeSet;

use shoal_proto::v1::{ForwardAuth, HttpRoute, UpdateState};

use super::*;
use crate::alert::Evaluator;

/// Returns [`app`] with a route that strips the prefix `path`.
fn routed(version: u32, path: &str, allow: &[&str]) -> StackSpec {
    let mut spec = app(version);
    declared(&mut spec, "web").routes = vec![HttpRoute {
        host: "a.lan".to_owned(),
        path: path.to_owned(),
        port: 80,
        strip_prefix: true,
        allow: allow.iter().map(ToString::to_string).collect(),
        ..HttpRoute::default()
    }];
    spec
}

/// Deploys a broken version whose route for `path` is restricted. Either the stack or only the
/// service is set to roll back.
fn after_failed_deploy(path: &str, is_stack_rollback: bool) -> Site {
    let mut site = Site { broken: "web:2", ..Site::running(&[routed(1, "/app", &[])]) };
    let mut spec = routed(2, path, &["10.0.0.0/8"]);
    // An open route keeps the rule from applying to the whole backend.
    let routes = &mut declared(&mut spec, "web").routes;
    routes.push(HttpRoute { host: "b.lan".to_owned(), allow: Vec::new(), ..routes[0].clone() });
    site.options.rollback_on_failure = is_stack_rollback;
    if !is_stack_rollback {
        let update = declared(&mut spec, "web").update.get_or_insert_default();
        update.set_failure_action(UpdateFailureAction::Rollback);
    }
    site.deploy(&spec);
    site
}

#[test]
fn automatic_rollback_keeps_a_rule_and_says_so() {
    for is_stack_rollback in [true, false] {
        let site = after_failed_deploy("/app", is_stack_rollback);
        let web = site.web();
        assert_eq!(web.image(), "web:1");
        assert_eq!(web.routes()[0].allow, ["10.0.0.0/8"]);
        let said = site.rollout().reasons.concat() + &web.update.message;
        assert!(said.contains("keeping the current allow list of a.lan/app"), "{said}");
    }
}

#[test]
fn rollback_of_a_stack_that_needs_consent_stops_and_alerts() {
    let mut site = after_failed_deploy("/app/admin", true);
    assert_eq!(site.rollout().state(), RollbackFailed);
    assert_eq!(site.web().routes()[0].allow, ["10.0.0.0/8"]);

    let mut evaluator = Evaluator::default();
    for _ in 0..2 {
        site.cluster.now += Duration::from_secs(120);
        evaluator = site.cluster.commit(|store, context, changes| {
            evaluator.run(store, &BTreeSet::new(), context, changes)
        });
    }
    let details: Vec<&str> = site.cluster.store.alerts().map(|alert| &*alert.detail).collect();
    let command = "ctl stack rollback app --accept public-route";
    assert!(details.concat().contains(command), "{details:?}");
}

#[test]
fn failure_action_that_would_lose_a_rule_pauses() {
    let web = after_failed_deploy("/app/admin", false).web();
    assert_eq!(web.update.state(), UpdateState::Paused);
    let message = &web.update.message;
    assert!(message.contains("ctl service rollback app_web --accept public-route"), "{message}");
}

#[test]
fn kept_auth_service_that_crashes_fails_the_rollback_until_the_rule_is_dropped() {
    let mut site = Site { broken: "auth:1", ..Site::running(&[routed(1, "/app", &[])]) };
    let public_routes = site.web().routes().to_vec();

    let mut spec = routed(1, "/app", &[]);
    spec.services.extend(stack_spec("app", &["auth"]).services);
    let auth = declared(&mut spec, "auth");
    container(auth).image = "auth:1".to_owned();
    let restart = auth.task.get_or_insert_default().restart.get_or_insert_default();
    restart.set_condition(RestartCondition::None);
    let check = ForwardAuth { url: "http://auth:1".to_owned(), ..ForwardAuth::default() };
    declared(&mut spec, "web").routes[0].forward_auth = Some(check);

    site.options.rollback_on_failure = true;
    assert_eq!(site.deploy(&spec), RollbackFailed);
    let rollout = site.rollout();
    assert!(rollout.rollback_reasons.concat().contains("app_auth"), "{rollout:?}");
    assert!(rollout.reasons.concat().contains("--accept public-route"), "{rollout:?}");

    site.options.rollback_on_failure = false;
    let options = RollbackOptions { drop_access_rules: true, ..RollbackOptions::default() };
    assert_eq!(site.roll_back(options), Succeeded);
    assert_eq!(site.web().routes(), public_routes);
}
