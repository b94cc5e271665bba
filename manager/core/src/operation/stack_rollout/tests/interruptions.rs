//! Rollouts that a user or a host failure interrupts.

use shoal_proto::v1::RunState;

use super::*;

fn app_with_tool(version: u32) -> StackSpec {
    let mut spec = app(version);
    spec.services.extend(stack_spec("app", &["tool"]).services);
    spec
}

#[test]
fn stopping_a_service_does_not_prevent_the_automatic_rollback() {
    let mut site = Site { broken: "web:2", ..Site::running(&[app_with_tool(1)]) };
    site.options.rollback_on_failure = true;
    site.submit(&app_with_tool(2)).unwrap();
    site.edit_service("app_tool", |tool| tool.run.set_state(RunState::Stopped));
    assert_eq!(site.settle(), RolledBack, "{:?}", site.rollout());
    assert_eq!(site.web().image(), "web:1");
    assert!(site.cluster.store.service_by_name("app_tool").unwrap().is_stopped());
}

#[test]
fn stop_advises_a_rollback_only_if_none_follows() {
    for (rollback_on_failure, warning, image) in
        [(true, "its deploy is rolled back", "web:1"), (false, "first roll it back", "web:2")]
    {
        let mut site = Site { min_serving: 0, ..Site::running(&[app(1)]) };
        site.options.rollback_on_failure = rollback_on_failure;
        site.submit(&app(2)).unwrap();
        let stopped = site.cluster.commit(|store, context, changes| {
            let web = &**store.service_by_name("app_web").unwrap();
            deploy::set_run_state(store, vec![web], RunState::Stopped, context, changes).unwrap()
        });

        assert!(stopped.warnings[0].contains(warning), "{stopped:?}");
        site.settle();
        assert_eq!(site.web().image(), image);
    }
}

#[test]
fn automatic_rollback_starts_nothing_in_a_stopped_stack() {
    let mut site = Site { min_serving: 0, ..Site::running(&[app_with_tool(1)]) };
    site.options.rollback_on_failure = true;
    site.submit(&app(2)).unwrap();
    for name in ["app_db", "app_migrate", "app_web"] {
        site.edit_service(name, |service| service.run.set_state(RunState::Stopped));
    }
    assert_eq!(site.settle(), RolledBack, "{:?}", site.rollout());
    assert_eq!(site.web().image(), "web:1");
    assert!(site.cluster.store.service_by_name("app_tool").unwrap().is_stopped());
    assert!(site.started.is_empty(), "{:?}", site.started);
}
