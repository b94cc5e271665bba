//! Replaces the data of a database whose migration has completed, in every way.

use std::time::Duration;

use shoal_proto::api::consequence::Consent;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{
    BackupJob, BackupPolicy, Dependency, DependencyCondition, NodeState, RestartCondition,
    StaleCopy, StartVolumeImportRequest, TaskState, VolumeCopy,
};

use super::*;
use crate::clock_random::Context;
use crate::consequence::{Request, review};
use crate::orchestrator::rollout::{self, RolloutOutcome, RolloutTarget};
use crate::restore::restore_point::RestorePoint;
use crate::restore::stack_restore::tests::{MAX_STEPS, Site, app};
use crate::restore::stack_restore::{self, Requester, RestoreError};
use crate::restore::volume_restore::{Fill, fill};
use crate::rules::origin::Origin;
use crate::store::Changes;
use crate::testing::{declared, stack_spec};
use crate::volume::{adopt, reset};
use crate::volume_operation::start_import;

/// Returns a site whose migration has completed, a backup, and a time before the migration.
fn migrated() -> (Site, RestorePoint, Timestamp) {
    let (mut site, point) = Site::new();
    let before = timestamp(site.0.now);
    site.0.now += Duration::from_secs(1);
    let waits_for = |service: &str, condition: DependencyCondition| {
        vec![Dependency {
            service: service.into(),
            condition: condition.into(),
            required: true,
            ..Dependency::default()
        }]
    };

    let mut spec = app(2);
    spec.services.extend(stack_spec("app", &["migrate"]).services);
    declared(&mut spec, "web").depends_on =
        waits_for("app_migrate", DependencyCondition::Completed);
    let migrate = declared(&mut spec, "migrate");
    migrate.depends_on = waits_for("app_db", DependencyCondition::Healthy);
    let task = migrate.task.get_or_insert_default();
    task.container.get_or_insert_default().image = "migrate".into();
    task.restart.get_or_insert_default().set_condition(RestartCondition::None);

    site.deploy(&spec);
    complete_migration(&mut site);
    (site, point, before)
}

fn complete_migration(site: &mut Site) {
    end_migration(site, TaskState::Complete);
}

fn end_migration(site: &mut Site, state: TaskState) {
    let task =
        site.0.store.tasks().find(|task| task.is_live() && &*task.service_name == "app_migrate");
    let id = task.unwrap().id;
    site.0.report(id, state);
    site.run(MAX_STEPS);
}

/// Returns the descriptions of the outdated data that `change` causes.
fn findings(
    site: &mut Site,
    change: impl FnOnce(&Store, &mut Context<'_>, &mut Changes),
) -> Vec<String> {
    site.0.with(|store, context| {
        let mut changes = Changes::default();
        change(store, context, &mut changes);
        let mut found = review(store, &changes, Request::new(Origin::Restore)).unwrap().unaccepted;
        found.retain(|consequence| consequence.kind() == Kind::OutdatedData);
        found.into_iter().map(|consequence| consequence.description).collect()
    })
}

fn restore(
    name: &'static str,
    taken_at: Timestamp,
) -> impl FnOnce(&Store, &mut Context<'_>, &mut Changes) {
    move |store, context, changes| {
        let volume = Volume::clone(store.volume_by_name(name).unwrap());
        let policy = Some(BackupPolicy::default());
        let job = BackupJob { policy, data_time: Some(taken_at), ..BackupJob::default() };
        fill(store, vec![Fill { volume, job, node: None }], context, changes).unwrap();
    }
}

#[test]
fn restore_asks_only_for_older_data_that_the_migration_reaches() {
    let (mut site, _, before) = migrated();
    let after = timestamp(site.0.now);

    let found = findings(&mut site, restore("app_data", before)).concat();
    for expected in ["app_migrate", "revision 3 of stack app", "ctl stack restore app"] {
        assert!(found.contains(expected), "{found}");
    }
    assert!(findings(&mut site, restore("app_data", after)).is_empty());
    assert!(findings(&mut site, restore("app_files", before)).is_empty());
}

#[test]
fn empty_and_imported_data_count_as_older() {
    let (mut site, ..) = migrated();
    for (name, expected) in [("app_data", 1), ("app_files", 0)] {
        let of_reset = findings(&mut site, |store, context, changes| {
            reset(store, name, context, changes).unwrap();
        });
        let request =
            StartVolumeImportRequest { name: name.into(), replace: true, ..Default::default() };
        let of_import = findings(&mut site, |store, context, changes| {
            start_import(store, &request, context, changes).unwrap();
        });
        assert_eq!([of_reset.len(), of_import.len()], [expected; 2], "{name}");
    }
}

#[test]
fn stale_copy_has_the_time_at_which_it_was_superseded() {
    let (mut site, _, before) = migrated();
    let after = timestamp(site.0.now);
    let other = site.volume("app_files").node.unwrap();
    site.edit_node(other, |node| {
        node.description.volumes.insert("app_data".into(), VolumeCopy::default());
    });

    for (superseded_at, expected) in [(Some(before), 1), (Some(after), 0), (None, 1)] {
        let mut volume = site.volume("app_data");
        let node_id = other.to_string();
        volume.stale_copies = vec![StaleCopy { node_id, superseded_at, ..StaleCopy::default() }];
        site.0.put(volume);

        let found = findings(&mut site, |store, context, changes| {
            adopt(store, "app_data", store.node(other).unwrap(), context, changes).unwrap();
        });
        assert_eq!(found.len(), expected, "{superseded_at:?}");
    }
}

#[test]
fn stack_restore_asks_only_without_a_revision() {
    let (mut site, mut point, _) = migrated();
    let mut start = |point: &RestorePoint| {
        let (started, _) = site.0.propose(|store, context, changes| {
            stack_restore::start(store, (point, ""), Requester::default(), context, changes)
        });
        started
    };
    start(&point).unwrap();

    point.backup = None;
    let Err(RestoreError::Consent(required)) = start(&point) else { panic!("no refusal") };
    assert_eq!(required.kinds(), Consent::default().with(Kind::OutdatedData));
}

#[test]
fn migration_runs_once_more_on_the_new_data_before_its_dependents() {
    for loses_node in [false, true] {
        let (mut site, _, before) = migrated();
        if loses_node {
            site.set_state(site.volume("app_data").node.unwrap(), NodeState::Down);
        }

        site.0.commit(restore("app_data", before));
        site.run(MAX_STEPS);
        assert_eq!(site.running(), ["db:2", "migrate"]);
        assert_eq!(site.volume("app_data").backup.rewound_to, None);

        complete_migration(&mut site);
        assert_eq!(site.running(), ["db:2", "web:2"]);
        assert_eq!(site.0.store.stack_by_name("app").unwrap().revision, 3);
    }
}

#[test]
fn wait_for_a_rerun_ignores_the_earlier_completion() {
    for state in [TaskState::Complete, TaskState::Failed] {
        let (mut site, _, before) = migrated();
        let migrate = site.0.store.service_by_name("app_migrate").unwrap();
        let awaited = RolloutTarget {
            service: migrate.id,
            name: migrate.spec.name.clone(),
            spec_version: migrate.spec_version,
            job_iteration: 0,
            since: site.0.now,
            is_paused: false,
            is_stopped: false,
        };
        let outcome = |site: &Site| rollout::evaluate(&site.0.store, &awaited, site.0.now).0;

        site.0.commit(restore("app_data", before));
        site.run(MAX_STEPS);
        assert_eq!(site.volume("app_data").backup.rerun_services, ["app_migrate", "app_web"]);
        assert!(matches!(outcome(&site), RolloutOutcome::InProgress(_)));

        end_migration(&mut site, state);
        match state {
            TaskState::Complete => assert_eq!(outcome(&site), RolloutOutcome::Converged),
            _ => assert!(matches!(outcome(&site), RolloutOutcome::Failed(_))),
        }
    }
}

/// Returns the warnings of a restore of the database's volume.
fn warnings(site: &mut Site, taken_at: Timestamp) -> String {
    site.0.with(|store, context| {
        let mut changes = Changes::default();
        restore("app_data", taken_at)(store, context, &mut changes);
        review(store, &changes, Request::new(Origin::Restore)).unwrap().warnings.join("\n")
    })
}

#[test]
fn only_an_awaited_one_shot_that_reaches_the_writer_runs_again() {
    for (awaited_by, has_network, state, reruns, warning) in [
        (Some("web"), true, TaskState::Complete, true, ""),
        (Some("web"), true, TaskState::Failed, true, ""),
        (Some("web"), true, TaskState::Running, true, ""),
        (Some("web"), false, TaskState::Complete, false, "ctl stack restore app"),
        (Some("db"), true, TaskState::Complete, false, "revision 3 of stack app"),
        (None, true, TaskState::Complete, false, "ctl service update --force"),
    ] {
        let (mut site, _) = Site::new();
        let before = timestamp(site.0.now);
        site.0.now += Duration::from_secs(1);

        let mut spec = app(2);
        spec.services.extend(stack_spec("app", &["migrate"]).services);
        let task = declared(&mut spec, "migrate").task.get_or_insert_default();
        task.restart.get_or_insert_default().set_condition(RestartCondition::None);
        task.networks.retain(|_| has_network);
        if let Some(name) = awaited_by {
            declared(&mut spec, name).depends_on = vec![Dependency {
                service: "app_migrate".into(),
                condition: DependencyCondition::Completed.into(),
                required: true,
                ..Dependency::default()
            }];
        }
        site.deploy(&spec);
        end_migration(&mut site, state);

        let case = format!("{awaited_by:?}, {has_network}, {state:?}");
        let found = findings(&mut site, restore("app_data", before));
        assert_eq!(!found.is_empty(), reruns, "{case}");
        assert!(warnings(&mut site, before).contains(warning), "{case}");

        site.0.commit(restore("app_data", before));
        site.run(MAX_STEPS);
        let backup = site.volume("app_data").backup;
        assert_eq!(backup.rerun_services.contains(&"app_migrate".to_owned()), reruns, "{case}");
        assert_eq!(backup.rewound_to, None, "{case}");
    }
}

#[test]
fn advice_names_the_services_that_run_again() {
    let (site, ..) = migrated();
    let volume = site.volume("app_data");
    let reruns = |_| vec!["app_migrate".to_owned()];
    let advice = crate::volume::advice::choices_with_consent(&site.0.store, &volume, '`', reruns);
    assert!(advice.contains("--accept outdated-data` (runs app_migrate again)"), "{advice}");
}
