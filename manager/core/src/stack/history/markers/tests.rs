//! Tests of markers, and of the authors that revisions take from them.

use std::time::Duration;

use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{
    ContainerSpec, PayloadKind, PayloadReference, PayloadSpec, RunState, ServiceSpec, StackPayload,
    StackSource,
};

use super::*;
use crate::deploy::{deploy_stack, remove_service, set_run_state, update_service};
use crate::rules::revision::set_replicas;
use crate::secrets_configs::{self, PayloadUpdate};
use crate::stack::{self, Action, Commit};
use crate::testing::{Cluster, declared, stack_spec};
use crate::view;

type Request = fn(&Store, &mut Context<'_>, &mut Changes);

fn author(user: &str) -> Author {
    Author { user: user.to_owned(), ..Author::default() }
}

fn container(spec: &mut ServiceSpec) -> &mut ContainerSpec {
    spec.task.get_or_insert_default().container.get_or_insert_default()
}

fn git_commit(version: u64) -> GitCommit {
    let subject = format!("Release {version}");
    GitCommit { id: format!("{version:040x}"), subject, author: "Ann".to_owned() }
}

/// Runs `request` for `user` as the API does, a minute after the previous request.
fn send(
    cluster: &mut Cluster,
    user: &str,
    request: impl FnOnce(&Store, &mut Context<'_>, &mut Changes),
) {
    cluster.now += Duration::from_secs(60);
    cluster.commit(|store, context, changes| {
        request(store, context, changes);
        record_request(store, Some(&author(user)), context, changes);
    });
}

/// Deploys a commit of the stack `app`, in which only `web` depends on `version`.
fn deploy(cluster: &mut Cluster, version: u64) {
    let mut spec = stack_spec("app", &["db", "web"]);
    spec.payloads.push(StackPayload {
        key: "key".to_owned(),
        spec: Some(PayloadSpec { name: "app_key".to_owned(), ..PayloadSpec::default() }),
        data: b"deployed".to_vec(),
        ..StackPayload::default()
    });
    let web = declared(&mut spec, "web");
    set_replicas(web, 2);
    container(web).args = vec![version.to_string()];
    let [payload_id, name, target] = ["key", "app_key", "key"].map(str::to_owned);
    let used = PayloadReference { payload_id, name, target, ..PayloadReference::default() };
    container(web).payloads.push(used);

    let source = StackSource { commit: Some(git_commit(version)), ..StackSource::default() };
    let user = author("git:app");
    send(cluster, &user.user, |store, context, changes| {
        let summary = deploy_stack(store, spec, true, context, changes).unwrap();
        let action = Action::Deploy { options: None, access: None };
        let commit = Commit { stack: "app", action, source: Some(&source), author: Some(&user) };
        stack::commit(store, commit, &summary, context, changes).unwrap();
    });
}

fn update_web(
    store: &Store,
    context: &mut Context<'_>,
    changes: &mut Changes,
    edit: impl FnOnce(&mut ServiceSpec),
) {
    let web = store.service_by_name("app_web").unwrap();
    let mut spec = (*web.spec).clone();
    edit(&mut spec);
    update_service(store, web, 0, spec, context, changes).unwrap();
}

fn scale(cluster: &mut Cluster, user: &str, count: u64) {
    send(cluster, user, |store, context, changes| {
        update_web(store, context, changes, |spec| set_replicas(spec, count));
    });
}

fn set_variable(store: &Store, context: &mut Context<'_>, changes: &mut Changes) {
    update_web(store, context, changes, |spec| container(spec).env.push("URL=private".to_owned()));
}

fn app(cluster: &Cluster) -> &Stack {
    cluster.store.stack_by_name("app").unwrap()
}

fn markers(cluster: &Cluster) -> Vec<StackMarker> {
    list(&cluster.store, app(cluster))
}

#[test]
fn manual_change_is_marked_with_its_user_and_time() {
    let cases: [(Request, Option<&str>); 8] = [
        (
            |store, context, changes| {
                update_web(store, context, changes, |spec| set_replicas(spec, 4));
            },
            Some("scaled web from 2 to 4"),
        ),
        (set_variable, Some("changed environment.URL of web")),
        (
            |store, context, changes| {
                update_web(store, context, changes, |spec| {
                    spec.task.get_or_insert_default().force_update += 1;
                });
            },
            Some("restarted web"),
        ),
        (
            |store, context, changes| {
                let update = PayloadUpdate { data: Some(b"new".to_vec()), ..Default::default() };
                let kind = PayloadKind::Secret;
                secrets_configs::update(store, kind, "app_key", &update, context, changes).unwrap();
            },
            Some("updated secret app_key"),
        ),
        (
            |store, context, changes| {
                let all = store.services().map(|service| &**service).collect();
                set_run_state(store, all, RunState::Stopped, context, changes).unwrap();
            },
            Some("stopped db, web"),
        ),
        (
            |store, context, changes| {
                remove_service(store.service_by_name("app_db").unwrap(), context, changes);
            },
            Some("removed db"),
        ),
        (
            |store, context, changes| {
                update_web(store, context, changes, |spec| set_replicas(spec, 2));
            },
            None,
        ),
        (|_, _, _| {}, None),
    ];

    for (request, expected) in cases {
        let mut cluster = Cluster::default();
        deploy(&mut cluster, 1);
        send(&mut cluster, "ann", request);

        let manual = markers(&cluster).into_iter().filter(|marker| marker.manual);
        let found = manual.map(|marker| (marker.description, marker.user, marker.time));
        let time = Some(timestamp(cluster.now));
        let expected = expected.map(|line| (line.to_owned(), "ann".to_owned(), time));
        assert_eq!(Vec::from_iter(found), Vec::from_iter(expected));
    }
}

#[test]
fn revision_between_deploys_has_the_users_and_the_time_of_its_changes() {
    let mut cluster = Cluster::default();
    deploy(&mut cluster, 1);
    send(&mut cluster, "bob", set_variable);
    scale(&mut cluster, "ann", 4);
    let scaled_at = timestamp(cluster.now);
    deploy(&mut cluster, 2);

    let stack = app(&cluster);
    let revisions = cluster.store.stack_revisions(stack.id);
    let summaries = Vec::from_iter(revisions.map(|revision| summary(stack, revision)));
    let users = Vec::from_iter(summaries.iter().map(|summary| summary.changed_by.join(" ")));
    assert_eq!(users, ["git:app", "ann bob", "git:app"]);
    assert_eq!(summaries[1].changed_at, Some(scaled_at));
    assert_eq!(summaries[2].changed_at, Some(timestamp(cluster.now)));

    let marked = markers(&cluster).into_iter().map(|marker| (marker.revision, marker.user));
    let expected = [(3, "git:app"), (1, "ann"), (1, "bob"), (1, "git:app")];
    assert_eq!(Vec::from_iter(marked), expected.map(|(number, user)| (number, user.to_owned())));
}

#[test]
fn deploys_outlive_their_revisions_and_any_number_of_manual_changes() {
    let mut cluster = Cluster::default();
    for version in 1..=105 {
        deploy(&mut cluster, version);
    }
    deploy(&mut cluster, 105);
    for count in 3..=110 {
        scale(&mut cluster, "token:autoscaler", count);
    }

    let (manual, deploys): (Vec<_>, Vec<_>) =
        markers(&cluster).into_iter().partition(|marker| marker.manual);
    assert_eq!(manual.len(), MAX_MARKERS);
    assert_eq!(manual[0].description, "scaled web from 109 to 110");
    let commits = deploys.into_iter().map(|marker| (marker.revision, marker.commit.unwrap()));
    assert!(commits.eq((6..=105).rev().map(|version| (version, git_commit(version)))));

    let db = view::service(&cluster.store, cluster.store.service_by_name("app_db").unwrap());
    assert_eq!((db.revisions[0].stack_revision, &db.revisions[0].commit), (1, &None));
    assert!(view::stack_summary(&cluster.store, app(&cluster)).stack.unwrap().markers.is_empty());
}

#[test]
fn service_revision_leads_to_its_user_and_commit() {
    let mut cluster = Cluster::default();
    deploy(&mut cluster, 1);
    send(&mut cluster, "ann", set_variable);
    deploy(&mut cluster, 2);

    let web = view::service(&cluster.store, cluster.store.service_by_name("app_web").unwrap());
    let found = web
        .revisions
        .iter()
        .map(|revision| (&*revision.user, revision.stack_revision, revision.commit.clone()));
    let expected = [
        ("git:app", 1, Some(git_commit(1))),
        ("ann", 0, None),
        ("git:app", 3, Some(git_commit(2))),
    ];
    assert_eq!(Vec::from_iter(found), expected);

    (3..=20).for_each(|version| deploy(&mut cluster, version));
    let db = view::service(&cluster.store, cluster.store.service_by_name("app_db").unwrap());
    assert_eq!(db.revisions[0].commit, Some(git_commit(1)), "its stack revision has expired");
}

#[test]
fn revisions_of_an_earlier_release_are_listed_as_markers() {
    let mut cluster = Cluster::default();
    deploy(&mut cluster, 1);
    send(&mut cluster, "ann", set_variable);
    deploy(&mut cluster, 2);
    let mut deploys = markers(&cluster);
    deploys.retain(|marker| !marker.manual);
    // Without markers, only the result of the latest rollout is known.
    assert_eq!(deploys[1].result(), RevisionResult::Replaced);
    deploys[1].set_result(RevisionResult::Unspecified);

    let unmarked = Stack { markers: Vec::new(), ..app(&cluster).clone() };
    cluster.put(unmarked);
    assert_eq!(markers(&cluster), deploys);
}
