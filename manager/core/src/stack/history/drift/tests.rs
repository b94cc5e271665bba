//! Tests of drift and of manual scaling.

use shoal_proto::v1::{ClusterState, Mount, MountType, ServiceSpec, StackSource};

use super::*;
use crate::consequence::{self, Request};
use crate::deploy::{deploy_stack, remove_service, update_service};
use crate::rules::origin::Origin;
use crate::rules::revision::set_replicas;
use crate::stack::history::{RollbackOptions, record, roll_back};
use crate::store::{self, Meta};
use crate::testing::{Cluster, declared, stack_spec};

struct Scene(Cluster);

fn author(user: &str) -> Author {
    Author { user: user.to_owned(), ..Author::default() }
}

fn set_env(spec: &mut ServiceSpec, env: &str) {
    let container = spec.task.get_or_insert_default().container.get_or_insert_default();
    container.env = env.split_whitespace().map(str::to_owned).collect();
}

fn file(env: &str, count: Option<u64>) -> StackSpec {
    let mut spec = stack_spec("app", &["web"]);
    spec.services[0].replicas_omitted = Some(count.is_none());
    set_replicas(declared(&mut spec, "web"), count.unwrap_or(1));
    set_env(declared(&mut spec, "web"), env);
    spec
}

impl Scene {
    fn new() -> Self {
        let mut cluster = Cluster::default();
        let state = ClusterState { protocol: shoal_proto::PROTOCOL_VERSION, ..Default::default() };
        cluster.put(store::Cluster { meta: Meta::default(), state });
        Self(cluster)
    }

    /// Returns the consequences that need consent, the warnings and the notes.
    fn apply(&mut self, spec: &StackSpec, uploader: &str, to: Option<&StackRevision>) -> String {
        let source = StackSource { uploaded: !uploader.is_empty(), ..StackSource::default() };
        let user = author(uploader);
        let cause = Cause {
            origin: "",
            kind: crate::store::RevisionKind::Deployed,
            author: Some(&user),
            source: Some(&source),
            after_failure: false,
        };
        let (lines, changes) = self.0.propose(|store, context, changes| {
            let summary = deploy_stack(store, spec.clone(), true, context, changes).unwrap();
            record(store, "app", cause, context, changes).unwrap();
            record_deploy(store, "app", to, cause, context, changes).unwrap();
            record_edits(store, cause.author, context, changes);

            let origin = if to.is_some() { Origin::Rollback } else { Origin::Deploy };
            let verdict = consequence::review(store, changes, Request::new(origin)).unwrap();
            let asked = verdict.unaccepted.iter();
            let asked = asked.map(|found| format!("{}: {}", found.kind(), found.description));
            [asked.collect(), verdict.warnings, summary.notes].concat()
        });
        self.0.apply(changes);
        lines.join("\n")
    }

    fn deploy(&mut self, env: &str, count: Option<u64>) -> String {
        self.apply(&file(env, count), "", None)
    }

    fn upload(&mut self, user: &str, env: &str) -> String {
        self.apply(&file(env, None), user, None)
    }

    fn roll_back(&mut self) -> String {
        let target = self.0.store.stack_revisions(self.stack().id).nth_back(1).cloned().unwrap();
        self.apply(&target.snapshot, "", Some(&target))
    }

    fn update(&mut self, user: &str, edit: impl Fn(&mut ServiceSpec)) {
        self.0.commit(|store, context, changes| {
            let web = store.service_by_name("app_web").unwrap();
            let mut spec = (*web.spec).clone();
            edit(&mut spec);
            update_service(store, web, 0, spec, context, changes).unwrap();
            record_edits(store, Some(&author(user)), context, changes);
        });
    }

    fn scale(&mut self, count: u64) {
        self.update("ann", |spec| set_replicas(spec, count));
    }

    fn stack(&self) -> &Stack {
        self.0.store.stack_by_name("app").unwrap()
    }

    fn count(&self) -> u64 {
        replicas(&self.0.store.service_by_name("app_web").unwrap().spec).unwrap()
    }

    fn drift(&self) -> String {
        let all = of(&self.0.store, self.stack()).into_iter();
        all.map(|drift| drift.description).collect::<Vec<_>>().join("\n")
    }
}

#[test]
fn deploy_names_only_the_changes_that_the_file_lacks() {
    let mut scene = Scene::new();
    scene.deploy("", None);
    scene.update("ann", |spec| set_env(spec, "A=1"));
    scene.update("bob", |spec| set_env(spec, "A=1 B=1"));
    let bob = "bob changed environment.B of service app_web by hand";
    let both = format!("ann changed environment.A of service app_web by hand\n{bob}");
    assert_eq!(scene.drift(), both);
    assert_eq!(scene.deploy("A=1 C=1", None), format!("this deploy undoes a change: {bob}"));
    assert_eq!(scene.drift(), "");
    assert_eq!(scene.roll_back(), "");
    assert_eq!(scene.drift(), both);
}

#[test]
fn restarts_and_reverted_updates_are_not_drift() {
    let mut scene = Scene::new();
    scene.deploy("A=1", None);
    for env in ["A=2", "A=3", "A=1"] {
        scene.update("ann", |spec| set_env(spec, env));
    }
    scene.update("ann", |spec| spec.task.get_or_insert_default().force_update += 1);
    assert_eq!(scene.drift(), "");
    assert_eq!(scene.deploy("A=4", None), "");
}

#[test]
fn dashboard_edits_outlast_the_history() {
    let mut scene = Scene::new();
    scene.deploy("A=1", None);
    scene.upload("ann", "A=2");
    for number in 0..12 {
        assert_eq!(scene.upload("bob", &format!("A=2 B={number}")), "");
    }
    scene.update("eve", |spec| set_env(spec, "A=3 B=11"));
    assert!(scene.upload("bob", "A=2").contains("eve changed environment.A"));
    let ann = "ann changed environment.A of service app_web in the dashboard's editor";
    assert_eq!(scene.drift(), ann);
    let question = scene.deploy("A=1", None);
    assert!(
        question.starts_with(&format!("dashboard-edit: undoes a change: {ann} (")),
        "{question}"
    );
}

#[test]
fn files_that_have_the_dashboard_edit_need_no_consent() {
    let mut scene = Scene::new();
    scene.deploy("A=1", None);
    scene.upload("ann", "A=2");
    assert_eq!(scene.deploy("A=2 B=1", None), "");
    assert_eq!(scene.deploy("A=3", None), "");
}

#[test]
fn stack_from_the_dashboard_has_no_files_to_drift_from() {
    let mut scene = Scene::new();
    scene.upload("ann", "A=1");
    scene.upload("ann", "A=2");
    assert_eq!(scene.drift(), "");
    assert_eq!(scene.roll_back(), "");
    assert!(scene.deploy("", None).contains("ann changed environment.A"));
}

#[test]
fn removed_service_is_drift() {
    let mut scene = Scene::new();
    scene.deploy("", None);
    scene.0.commit(|store, context, changes| {
        remove_service(store.service_by_name("app_web").unwrap(), context, changes);
        record_edits(store, Some(&author("ann")), context, changes);
    });
    assert_eq!(scene.drift(), "ann removed service app_web by hand");
    assert!(scene.deploy("", None).contains("ann removed service"));
}

#[test]
fn file_without_replicas_keeps_a_scale_above_zero() {
    let mut scene = Scene::new();
    scene.deploy("", None);
    scene.scale(3);
    assert_eq!(scene.drift(), "");
    assert!(scene.deploy("", None).starts_with("Keeping app_web scaled to 3"));
    assert_eq!((scene.count(), scene.stack().revision), (3, 1));
    scene.deploy("A=1", None);
    scene.scale(4);
    assert!(scene.roll_back().starts_with("Keeping app_web scaled to 4"));
    scene.scale(0);
    assert!(scene.drift().contains("ann changed deploy.replicas"));
    assert!(scene.deploy("", None).contains("undoes"));
    assert_eq!(scene.count(), 1);
}

#[test]
fn rollback_keeps_a_scale_only_if_that_adds_no_writers() {
    for (read_only, expected) in [(true, 3), (false, 1)] {
        let mut scene = Scene::new();
        let mut first = file("", None);
        let task = declared(&mut first, "web").task.get_or_insert_default();
        task.container.get_or_insert_default().mounts.push(Mount {
            r#type: MountType::Bind.into(),
            source: "/srv/data".to_owned(),
            target: "/data".to_owned(),
            read_only,
            ..Mount::default()
        });
        scene.apply(&first, "", None);
        scene.deploy("", None);
        scene.scale(3);
        let target = scene.0.store.stack_revisions(scene.stack().id).next().cloned().unwrap();

        let summary = scene.0.commit(|store, context, changes| {
            roll_back(store, &target, RollbackOptions::default(), context, changes).unwrap()
        });

        assert_eq!(scene.count(), expected);
        let is_explained = summary.notes.concat().contains("app_web now has one replica");
        assert_eq!(is_explained, expected == 1, "{:?}", summary.notes);

        scene.scale(2);
        scene.apply(&first, "", None);
        assert_eq!(scene.count(), 2, "a later deploy keeps a later scale");
    }
}

#[test]
fn replicas_in_the_file_win_and_deleting_them_returns_to_one() {
    let mut scene = Scene::new();
    scene.deploy("", None);
    scene.scale(5);
    assert!(scene.deploy("", Some(2)).contains("ann changed deploy.replicas"));
    scene.roll_back();
    assert_eq!(scene.count(), 5);
    for count in [1, 2] {
        scene.deploy("", Some(count));
        scene.scale(3);
        assert!(scene.deploy("", None).contains("undoes"));
        assert_eq!(scene.count(), 1);
    }
}

#[test]
fn drift_outlasts_an_upload_that_skips_its_service() {
    let changed: fn(&mut Scene) = |scene| {
        scene.update("ann", |spec| set_env(spec, "A=1"));
        scene.scale(3);
    };
    let removed: fn(&mut Scene) = |scene| {
        scene.0.commit(|store, context, changes| {
            remove_service(store.service_by_name("app_web").unwrap(), context, changes);
            record_edits(store, Some(&author("ann")), context, changes);
        });
    };
    for change in [changed, removed] {
        let mut scene = Scene::new();
        scene.upload("bob", "");
        change(&mut scene);
        let drift = scene.drift();
        assert!(drift.starts_with("ann "), "{drift}");

        let inactive = vec!["app_web".to_owned()];
        let skipping = StackSpec { inactive, ..stack_spec("app", &["db"]) };
        assert_eq!(scene.apply(&skipping, "bob", None), "");
        assert_eq!(scene.drift(), drift);
    }
}

#[test]
fn scale_survives_an_upgrade_and_an_inactive_profile() {
    let mut scene = Scene::new();
    scene.apply(&stack_spec("app", &["web"]), "", None);
    scene.scale(3);
    scene.deploy("", None);
    let inactive = vec!["app_web".to_owned()];
    scene.apply(&StackSpec { inactive, ..stack_spec("app", &["db"]) }, "", None);
    scene.deploy("", None);
    assert_eq!(scene.count(), 3);
}
