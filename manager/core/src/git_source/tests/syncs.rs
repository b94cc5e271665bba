//! Polls, failures, leader changes and stopped stacks.

use shoal_proto::v1::{RoutedPort, RunState, TaskActivity, UpdateFailureAction};

use super::*;

impl Site {
    fn set_run_state(&mut self, names: &[&str], state: RunState) {
        self.cluster.commit(|store, context, changes| {
            let services = names.iter().map(|name| &**store.service_by_name(name).unwrap());
            deploy::set_run_state(store, services.collect(), state, context, changes).unwrap();
        });
    }

    fn commits(&self) -> Vec<String> {
        let store = &self.cluster.store;
        let revisions = store.stack_revisions(store.stack_by_name("app").unwrap().id);
        let commits =
            revisions.flat_map(|revision| &revision.source).flat_map(|source| &source.commit);
        commits.map(|GitCommit { id, .. }| id.clone()).collect()
    }
}

#[test]
fn idle_polls_write_nothing_and_an_outage_deploys_nothing() {
    let mut site = Site::new().running(&app("1"));
    assert!(!site.step(Ok("first"), Job::Available));
    assert!(site.step(Err("cannot connect after 3 ms"), Job::Available));
    assert!(!site.step(Err("cannot connect after 12 ms"), Job::Available));
    assert_eq!((site.settle(), site.announced().len()), (Unreachable, 0));
    site.cluster.now += Duration::from_secs(600);
    site.settle();
    assert_eq!(site.announced(), ["source_unreachable"]);
    assert_eq!((site.poll("first"), site.sync().number), (Synced, 1));
}

#[test]
fn source_survives_the_log_encoding() {
    let source = Site::new().running(&app("1")).source();
    assert_eq!(GitSource::try_from(v1::GitSourceRecord::from(&*source)).unwrap(), *source);
}

#[test]
fn branch_takes_precedence_over_a_tag() {
    let refs = ["refs/heads/a", "refs/tags/a", "refs/tags/b", "HEAD"];
    let refs = refs.map(|name| (name.to_owned(), name.to_owned())).into();
    let found = ["a", "b", "refs/tags/a", "", "c"]
        .map(|name| machine::resolve(&refs, name).unwrap_or_default());
    assert_eq!(found, ["refs/heads/a", "refs/tags/b", "refs/tags/a", "HEAD", ""]);
}

#[test]
fn revision_keeps_the_commit_that_introduced_it() {
    let mut site = Site::new().running(&app("1"));
    assert_eq!(site.push("readme", &app("1")), Synced);
    assert_eq!(site.source().status.deployed.as_ref().unwrap().id, "readme");
    assert_eq!(site.push("second", &app("2")), Synced);
    assert_eq!(site.commits(), ["first", "second"]);
}

#[test]
fn newest_commit_replaces_a_build_but_waits_for_a_rollout() {
    let mut site = Site::new().running(&app("1"));
    site.poll("second");
    let outdated = site.request(&app("2"));
    site.step(Ok("third"), Job::Running);
    assert_eq!(site.poll("third"), Building);
    assert!(matches!(site.submit(outdated), Err(SourceError::Stale(_))));
    site.submit(site.request(&app("3"))).unwrap();
    assert_eq!((site.poll("fourth"), site.poll("fifth")), (Deploying, Deploying));
    site.settle();
    assert_eq!(site.push("fifth", &app("5")), Synced);
    assert_eq!(site.commits(), ["first", "third", "fifth"]);
}

#[test]
fn two_leaders_deploy_a_commit_once() {
    let mut site = Site::new().running(&app("1"));
    site.poll("second");
    let of_old_leader = site.request(&app("2a"));
    assert_eq!((site.poll("second"), site.sync().attempts), (Building, 2));
    site.submit(site.request(&app("2b"))).unwrap();
    assert!(site.submit(of_old_leader).is_err());
    assert!(!site.step(Ok("second"), Job::Available));
    assert_eq!((site.settle(), site.revision()), (Synced, 2));
}

#[test]
fn temporary_errors_are_retried_for_twenty_minutes() {
    let mut site = Site::new();
    let error = Some(GitError::Transient("the registry is down".to_owned()));
    let result = JobResult { error, ..JobResult::default() };
    let start = site.cluster.now;
    let states = [(); 15].map(|()| {
        site.cluster.now = machine::retry_at(&site.source()).unwrap_or(site.cluster.now);
        assert_eq!(site.poll("first"), Building);
        site.step(Ok("first"), Job::Ended(&result));
        site.poll("first")
    });
    assert_eq!((&states[..14], states[14]), (&[Retrying; 14][..], Failed));
    assert_eq!(site.cluster.now.duration_since(start).unwrap().as_secs() / 60, 20);
    site.request_sync(false).unwrap();
    assert_eq!(site.push("first", &app("1")), Synced);
}

#[test]
fn each_broken_commit_is_rolled_back_with_one_alert() {
    for action in [UpdateFailureAction::Pause, UpdateFailureAction::Rollback] {
        let mut site = Site::new().running(&app("1"));
        let mut broken = app("broken");
        declared(&mut broken, "web").update.get_or_insert_default().set_failure_action(action);
        for commit in ["second", "third"] {
            assert_eq!((site.push(commit, &broken), site.sync().rolled_back), (Failed, true));
            assert!(!site.sync().error.contains("ctl service rollback"), "{}", site.sync().error);
            assert!(!site.step(Ok(commit), Job::Available));
        }
        assert_eq!(site.cluster.store.service_by_name("app_web").unwrap().image(), "web:1");
        assert_eq!(site.push("revert", &app("1")), Synced);
        assert_eq!(site.announced(), ["sync_failed"; 2], "{action:?}");
        assert_eq!(site.cluster.store.alerts().count(), 0);
    }
}

#[test]
fn broken_first_commit_raises_one_alert() {
    let mut site = Site::new();
    assert_eq!(site.push("first", &app("broken")), Failed);
    assert_eq!(site.announced(), ["sync_failed"]);
    assert_eq!(site.push("second", &app("1")), Synced);
    assert_eq!(site.announced(), ["sync_failed"]);
}

#[test]
fn rollback_cancels_a_build_and_suspends_until_resumed() {
    let mut site = Site::new().running(&app("1"));
    assert!(submit::check_unmanaged(&site.cluster.store, "app").is_err());
    site.poll("second");
    let request = site.request(&app("2"));
    site.cluster.commit(|store, context, changes| {
        suspend_after_rollback(store, "app", "rolled back".to_owned(), context, changes).unwrap()
    });
    assert!(site.submit(request).is_err() && site.request_sync(false).is_err());
    assert_eq!(site.poll("third"), Suspended);
    submit::check_unmanaged(&site.cluster.store, "app").unwrap();
    site.request_sync(true).unwrap();
    assert_eq!(site.push("third", &app("3")), Synced);
}

#[test]
fn sync_and_its_rollback_start_nothing_that_is_stopped() {
    let mut site = Site::new().running(&app("1"));
    site.poll("second");
    site.set_run_state(&["app_db", "app_web"], RunState::Stopped);
    assert!(site.submit(site.request(&app("2"))).is_err());
    assert_eq!((site.poll("second"), site.settle()), (Held, Held));
    site.set_run_state(&["app_web"], RunState::Started);
    assert_eq!([site.poll("second"), site.settle(), site.settle()], [GitSourceState::Pending; 3]);
    assert_eq!(site.push("second", &app("2")), Synced);
    assert_eq!((site.push("third", &app("broken")), site.sync().rolled_back), (Failed, true));
    assert!(site.cluster.store.service_by_name("app_db").unwrap().is_stopped());
}

#[test]
fn restored_cluster_does_not_deploy_the_newest_commit() {
    let mut site = Site::new().running(&app("1"));
    site.cluster.store = site.cluster.with(|store, context| {
        let mut store = store.clone();
        crate::restore::recovery::begin(
            &mut store,
            v1::ClusterRecovery::default(),
            |_| {},
            context,
        )
        .unwrap();
        store
    });
    assert_eq!(site.poll("second"), Suspended);
}

#[test]
fn sync_waits_for_a_stopped_dependency() {
    let mut spec = app("1");
    let mut needed =
        v1::Dependency { service: "app_db".into(), required: true, ..Default::default() };
    needed.set_condition(v1::DependencyCondition::Started);
    declared(&mut spec, "web").depends_on.push(needed);
    let mut site = Site::new().running(&spec);
    site.set_run_state(&["app_db"], RunState::Stopped);
    assert_eq!(site.poll("second"), Held);
    assert_eq!((site.settle(), site.announced().len()), (Held, 0));
    let mut stopped = site.clone();
    stopped.set_run_state(&["app_web"], RunState::Stopped);
    for (mut site, expected) in [(site, &["sync_held"][..]), (stopped, &[])] {
        site.cluster.now += Duration::from_secs(3600);
        site.settle();
        assert_eq!(site.announced(), expected);
    }
}

#[test]
fn commit_whose_rollout_a_stop_interrupts_is_deployed_later_without_an_alert() {
    for names in [&["app_web"][..], &["app_db", "app_web"]] {
        let mut site = Site::new().running(&app("1"));
        site.poll("second");
        site.submit(site.request(&app("2"))).unwrap();
        site.cluster.now += Duration::from_secs(1);
        site.set_run_state(names, RunState::Stopped);
        assert_eq!(site.settle(), GitSourceState::Pending, "{:?}", site.sync());
        site.set_run_state(names, RunState::Started);
        site.settle();
        site.settle();
        assert_eq!(site.push("second", &app("2")), Synced);
        assert!(site.announced().is_empty(), "{:?}", site.announced());
    }
}

#[test]
fn canceled_sync_is_not_repeated_and_raises_no_alert() {
    let mut site = Site::new().running(&app("1"));
    site.poll("second");
    let request = site.request(&app("2"));
    site.cluster.commit(|store, context, changes| {
        cancel_sync(store, "app", "canceled by ann", context, changes)
    });
    assert!(site.submit(request).is_err());
    assert_eq!([site.poll("second"), site.settle()], [GitSourceState::Canceled; 2]);
    assert_eq!((site.sync().error.as_str(), site.announced().len()), ("canceled by ann", 0));
    assert_eq!(site.push("third", &app("3")), Synced);
}

#[test]
fn sync_supersedes_a_failing_rollout_and_returns_to_the_last_good_revision() {
    let mut site = Site::new().running(&app("1"));
    site.poll("second");
    site.submit(site.request(&app("2"))).unwrap();
    assert_eq!(site.poll("third"), Deploying);

    site.cluster.now += Duration::from_secs(600);
    assert_eq!((site.push("third", &app("broken")), site.sync().rolled_back), (Failed, true));
    assert_eq!(site.cluster.store.service_by_name("app_web").unwrap().image(), "web:1");
}

#[test]
fn new_settings_supersede_a_rollout_whose_task_does_not_become_ready() {
    let mut site = Site::new();
    site.poll("first");
    site.submit(site.request(&app("1"))).unwrap();
    let store = site.cluster.store.clone();
    let web = store.service_by_name("app_web").unwrap();
    let mut waiting =
        crate::testing::placed(crate::testing::task(1, web, 1), 1, TaskState::Starting);
    waiting.status.since = Some(shoal_proto::api::time::timestamp(site.cluster.now));
    site.cluster.put(waiting);

    site.cluster.now += Duration::from_secs(30);
    assert_eq!(site.poll("first"), Deploying);
    let set_variables = [("PORT".to_owned(), "8000".to_owned())].into();
    site.set(ADMIN, &SetGitSourceRequest { set_variables, ..with_url(URL) }).unwrap();
    assert_eq!(site.push("first", &app("1")), Synced);
}

#[test]
fn commit_supersedes_a_rollout_as_soon_as_its_task_listens_on_the_wrong_port() {
    let mut site = Site::new();
    site.poll("first");
    site.submit(site.request(&app("1"))).unwrap();
    let store = site.cluster.store.clone();
    let web = store.service_by_name("app_web").unwrap();
    let mut task = crate::testing::placed(crate::testing::task(1, web, 1), 1, TaskState::Starting);
    task.status.since = Some(shoal_proto::api::time::timestamp(site.cluster.now));
    task.status.set_activity(TaskActivity::AwaitingPorts);
    task.status.routed_ports =
        vec![RoutedPort { port: 3000, expected: true, ..Default::default() }];
    site.cluster.put(task.clone());
    assert_eq!(site.poll("second"), Deploying);

    let mut status = task.status.clone();
    status.routed_ports[0].other_ports = vec![8000];
    site.cluster.apply(vec![Change::Report { task: task.id, status }]);
    assert_eq!(site.push("second", &app("2")), Synced);
}

#[test]
fn sync_names_the_operation_that_it_waits_for_and_fails_after_the_time_limit() {
    let mut site = Site::new().running(&app("1"));
    let restore = v1::StackRestore { stack: "app".to_owned(), ..v1::StackRestore::default() };
    site.cluster.put(store::Restore {
        id: shoal_proto::StackId::from_bits(7),
        meta: Meta::default(),
        status: restore,
        plan: Some(v1::StackRestorePlan::default()),
    });
    assert_eq!(site.poll("second"), GitSourceState::Pending);
    assert!(site.source().status.hold.contains("the restore of stack app"));

    site.cluster.now += crate::conflict::WAIT_TIMEOUT;
    assert_eq!(site.poll("second"), Failed);
    assert!(site.sync().error.contains("ctl operation cancel"), "{}", site.sync().error);
}
