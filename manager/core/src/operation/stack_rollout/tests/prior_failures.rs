//! Rollouts beside an unchanged service, `search`, which fails before or during them.

use super::*;

/// Adds a service that is the same in every version and is never restarted.
pub(super) fn with_search(mut spec: StackSpec) -> StackSpec {
    spec.services.extend(stack_spec("app", &["search"]).services);
    let search = declared(&mut spec, "search");
    container(search).image = "search".to_owned();
    let restart = search.task.get_or_insert_default().restart.get_or_insert_default();
    restart.set_condition(RestartCondition::None);
    spec
}

impl Site {
    /// Fails the running task of `search`, and every later one.
    pub(super) fn break_search(&mut self) {
        self.unavailable = "search";
        let store = self.cluster.store.clone();
        for task in store.tasks().filter(|task| image(task) == "search" && task.is_live()) {
            self.cluster.report(task.id, TaskState::Failed);
        }
    }
}

fn guarded_site() -> Site {
    let mut site = Site::running(&[with_search(app(1))]);
    site.options.rollback_on_failure = true;
    site
}

#[test]
fn earlier_failure_affects_neither_a_deploy_nor_its_rollback() {
    for (broken, state, serving) in [("", Succeeded, "web:2"), ("web:2", RolledBack, "web:1")] {
        let mut site = Site { broken, ..guarded_site() };
        site.break_search();
        site.submit(&with_search(app(2))).unwrap();

        // The client repeats its request after a failover.
        assert_eq!(site.deploy(&with_search(app(2))), state, "{:?}", site.rollout());
        assert_eq!(site.serving(), [serving; 2]);
        assert_eq!(site.rollout().already_failing, ["app_search"]);
    }
}

#[test]
fn unchanged_service_that_fails_during_a_deploy_fails_it() {
    let mut site = guarded_site();
    site.submit(&with_search(app(2))).unwrap();
    site.break_search();

    assert_eq!(site.settle(), RollbackFailed);
    assert!(site.rollout().already_failing.is_empty());
}

#[test]
fn failing_service_counts_if_the_deploy_changes_it_or_changes_nothing() {
    let mut changed = with_search(app(1));
    container(declared(&mut changed, "search")).hostname = "other".to_owned();
    for spec in [changed, with_search(app(1))] {
        let mut site = Site::running(&[with_search(app(1))]);
        site.break_search();

        assert_eq!(site.deploy(&spec), Failed);
        assert!(site.rollout().already_failing.is_empty());
    }
}

#[test]
fn failed_migration_counts_if_a_changed_service_waits_for_it() {
    let mut site = Site { broken: "migrate:2", ..Site::running(&[app(1)]) };
    assert_eq!(site.deploy(&app(2)), Failed);

    let mut spec = app(2);
    container(declared(&mut spec, "web")).image = "web:3".to_owned();
    assert_eq!(site.deploy(&spec), Failed);
}
