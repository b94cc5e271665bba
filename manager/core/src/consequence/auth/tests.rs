//! Tests of the changes that take an auth service away from a route.

use shoal_proto::v1::StackSpec;

use super::*;
use crate::consequence::history_fixture::{Fixture, route_with_auth};
use crate::deploy;
use crate::rules::origin::Origin;
use crate::rules::revision::set_replicas;
use crate::testing::{declared, stack_spec};

/// Returns a cluster in which revision 2 of `app` has added `auth`, which the stack `blog` may use.
fn cluster(is_used: bool) -> Fixture {
    let mut blog = stack_spec("blog", &["web"]);
    if is_used {
        declared(&mut blog, "web").routes = vec![route_with_auth("blog.lan", "http://auth.app:1")];
    }
    Fixture::new(&[stack_spec("app", &["web"]), stack_spec("app", &["web", "auth"]), blog])
}

fn scaled(count: u64) -> StackSpec {
    let mut spec = stack_spec("app", &["web", "auth"]);
    set_replicas(declared(&mut spec, "auth"), count);
    spec
}

#[test]
fn deploy_that_stops_a_used_auth_service_needs_consent() {
    let pruned = stack_spec("app", &["web"]);
    let renamed = stack_spec("app", &["web", "login"]);
    for (spec, stops) in [(pruned, true), (renamed, true), (scaled(0), true), (scaled(2), false)] {
        for origin in [Origin::Deploy, Origin::GitSync] {
            for is_used in [true, false] {
                let outcome = cluster(is_used).deploy(origin, &spec, None);
                assert_eq!(outcome.asked.contains(&Kind::AuthOutage), stops && is_used, "{spec:?}");
            }
        }
    }
}

#[test]
fn command_that_stops_a_used_auth_service_needs_consent() {
    for command in ["scale", "stop", "rm", "stack rm"] {
        for is_used in [true, false] {
            let outcome = cluster(is_used).change(Origin::Edit, |store, context, changes| {
                let auth: &Service = store.service_by_name("app_auth").unwrap();
                match command {
                    "scale" => deploy::scale_service(store, auth, 0, context, changes).unwrap(),
                    "stop" => {
                        deploy::set_run_state(
                            store,
                            vec![auth],
                            RunState::Stopped,
                            context,
                            changes,
                        )
                        .unwrap();
                    }
                    "rm" => deploy::remove_service(auth, context, changes),
                    _ => {
                        deploy::remove_stack(store.stack_by_name("app").unwrap(), context, changes)
                    }
                }
                Vec::new()
            });
            assert_eq!(outcome.asked.contains(&Kind::AuthOutage), is_used, "{command}");
        }
    }
}

#[test]
fn going_back_to_before_a_used_auth_service_needs_consent() {
    for origin in [Origin::Rollback, Origin::AutomaticRollback, Origin::Restore] {
        for is_used in [true, false] {
            let outcome = cluster(is_used).roll_back(origin, 1, false);
            assert_eq!(outcome.asked.contains(&Kind::AuthOutage), is_used, "{origin:?}");
        }
    }
}

#[test]
fn stopping_the_auth_service_of_its_own_stack_only_warns() {
    let guarded = |auth_replicas| {
        let mut spec = scaled(auth_replicas);
        declared(&mut spec, "web").routes = vec![route_with_auth("wiki.lan", "http://auth:1")];
        spec
    };
    let site = Fixture::new(&[guarded(0), guarded(1)]);
    let removal = |is_whole_stack| {
        site.clone().change(Origin::Edit, |store, context, changes| {
            if is_whole_stack {
                deploy::remove_stack(store.stack_by_name("app").unwrap(), context, changes);
            } else {
                let auth = store.service_by_name("app_auth").unwrap();
                deploy::remove_service(auth, context, changes);
            }
            Vec::new()
        })
    };

    for (outcome, warns) in [
        (site.clone().deploy(Origin::Deploy, &guarded(0), None), true),
        (site.clone().deploy(Origin::GitSync, &guarded(0), None), true),
        (site.clone().roll_back(Origin::Rollback, 1, false), true),
        (site.clone().roll_back(Origin::Restore, 1, false), true),
        (removal(false), true),
        (removal(true), false),
        (site.clone().deploy(Origin::Deploy, &guarded(2), None), false),
    ] {
        assert!(!outcome.asked.contains(&Kind::AuthOutage), "{outcome:?}");
        assert_eq!(outcome.messages.contains("wiki.lan answers 503"), warns, "{outcome:?}");
    }
}
