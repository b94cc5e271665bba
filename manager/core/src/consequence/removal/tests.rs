//! Tests of the consequences of removing services, stacks and Git sources.

use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::v1::{GitSourceSpec, SetGitSourceRequest, StackSource, TaskState};

use crate::clock_random::Context;
use crate::consequence::{Kind, Request, Verdict, review};
use crate::deploy::{deploy_stack, remove_service, remove_stack, scale_service};
use crate::git_source::{self, Caller};
use crate::rules::origin::Origin;
use crate::stack::{self, Action, Commit};
use crate::store::{Changes, Store};
use crate::testing::{Cluster, node, placed, stack_spec, task};

type Edit = fn(&Store, &mut Context<'_>, &mut Changes);

fn remove_db(store: &Store, context: &mut Context<'_>, changes: &mut Changes) {
    remove_service(store.service_by_name("shop_db").unwrap(), context, changes);
}

fn remove_shop(store: &Store, context: &mut Context<'_>, changes: &mut Changes) {
    remove_stack(store.stack_by_name("shop").unwrap(), context, changes);
}

fn prune_db(store: &Store, context: &mut Context<'_>, changes: &mut Changes) {
    deploy_stack(store, stack_spec("shop", &["web"]), true, context, changes).unwrap();
}

fn scale_db_to_zero(store: &Store, context: &mut Context<'_>, changes: &mut Changes) {
    scale_service(store, store.service_by_name("shop_db").unwrap(), 0, context, changes).unwrap();
}

fn remove_source(store: &Store, context: &mut Context<'_>, changes: &mut Changes) {
    assert!(git_source::remove(store, "shop", context, changes));
}

/// Returns a cluster with the stack `shop`, which has the services `db` and `web`.
fn shop(uploaded: bool) -> Cluster {
    let mut cluster = Cluster::default();
    cluster.commit(|store, context, changes| {
        let spec = stack_spec("shop", &["db", "web"]);
        let summary = deploy_stack(store, spec, true, context, changes).unwrap();
        let source = StackSource { uploaded, ..StackSource::default() };
        let action = Action::Deploy { options: None, access: None };
        let commit = Commit { stack: "shop", action, source: Some(&source), author: None };
        stack::commit(store, commit, &summary, context, changes).unwrap();
    });
    cluster
}

/// Returns a cluster in which `shop_db` has an anonymous volume.
fn shop_with_volume() -> Cluster {
    let mut cluster = shop(false);
    cluster.put(node(1));

    let service = cluster.store.service_by_name("shop_db").unwrap();
    let mut running = placed(task(1, service, 1), 1, TaskState::Running);
    running.status.anonymous_volumes.push("volume".to_owned());
    cluster.put(running);
    cluster
}

fn verdict(cluster: &mut Cluster, origin: Origin, edit: Edit) -> Verdict {
    let (verdict, _) = cluster.propose(|store, context, changes| {
        edit(store, context, changes);
        review(store, changes, Request::new(origin)).unwrap()
    });
    verdict
}

fn asks(verdict: &Verdict, kind: Kind) -> bool {
    verdict.unaccepted.iter().any(|found| found.kind() == kind)
}

#[test]
fn removal_warns_that_anonymous_volumes_are_kept() {
    let removals: [(Origin, Edit); 6] = [
        (Origin::Edit, remove_db),
        (Origin::Edit, remove_shop),
        (Origin::Deploy, prune_db),
        (Origin::GitSync, prune_db),
        (Origin::Rollback, prune_db),
        (Origin::Restore, prune_db),
    ];
    for (origin, edit) in removals {
        let new = verdict(&mut shop_with_volume(), origin, edit);
        assert!(!asks(&new, Kind::AnonymousVolume), "{origin:?}: {new:?}");
        let warns = new.warnings.iter().any(|warning| warning.contains("ctl volume rm --node"));
        assert!(warns, "{origin:?}: {new:?}");
    }
}

#[test]
fn harmless_changes_have_no_consequences() {
    let scaled = verdict(&mut shop_with_volume(), Origin::Edit, scale_db_to_zero);
    assert_eq!(scaled, Verdict::default());
    assert_eq!(verdict(&mut shop(false), Origin::Edit, remove_shop), Verdict::default());
    assert_eq!(verdict(&mut shop(true), Origin::Edit, remove_db), Verdict::default());
}

#[test]
fn removing_an_uploaded_stack_asks_once() {
    let mut cluster = shop(true);
    assert!(asks(&verdict(&mut cluster, Origin::Edit, remove_shop), Kind::LostSource));

    cluster.commit(remove_shop);
    assert_eq!(verdict(&mut cluster, Origin::Edit, remove_shop), Verdict::default());
}

#[test]
fn removing_a_git_source_names_its_stored_values() {
    let mut cluster = Cluster::default();
    let state = shoal_proto::v1::ClusterState { protocol: PROTOCOL_VERSION, ..Default::default() };
    cluster.put(crate::store::Cluster { meta: Default::default(), state });
    let url = "https://git.example.com/shop.git".to_owned();
    let spec = Some(GitSourceSpec { url, ..Default::default() });
    let request = SetGitSourceRequest { stack: "shop".to_owned(), spec, ..Default::default() };
    cluster.commit(|store, context, changes| {
        let caller = Caller { name: "admin", access: None };
        git_source::set(store, &request, None, caller, context, changes).unwrap();
    });
    assert_eq!(verdict(&mut cluster, Origin::Edit, remove_source), Verdict::default());

    let mut source = (**cluster.store.git_source("shop").unwrap()).clone();
    source.secrets.variables.insert("PASSWORD".to_owned(), "hunter2".to_owned());
    cluster.put(source);
    let refusal = verdict(&mut cluster, Origin::Edit, remove_source).accept().unwrap_err();
    assert_eq!(refusal.kinds().to_string(), "lost-source");
    assert!(refusal.to_string().ends_with("not in Git: PASSWORD"), "{refusal}");
}
