//! Tests of when the files of the deploying node replace the deployed ones.

use shoal_proto::v1::{Access, StackPayload, StackSource, UserRole};

use super::*;
use crate::access::Policy;
use crate::clock_random::Context;
use crate::deploy::deploy_stack;
use crate::rules::payload_version;
use crate::stack::{self, Action, Commit};
use crate::store::Changes;
use crate::testing::{Cluster, declared, node, stack_spec};

/// Adds a deploy of `app_web`, with files of this `digest` that were copied from node 1.
fn deploy(store: &Store, digest: &str, context: &mut Context<'_>, changes: &mut Changes) {
    let (kind, name) = (PayloadKind::Files.into(), digest.to_owned());
    let mut spec = stack_spec("app", &["web"]);
    let task = declared(&mut spec, "web").task.get_or_insert_default();
    task.container.get_or_insert_default().payloads.push(PayloadReference {
        kind,
        payload_id: name.clone(),
        name: name.clone(),
        target: "/certs".to_owned(),
        ..PayloadReference::default()
    });
    spec.payloads.push(StackPayload {
        key: name.clone(),
        spec: Some(PayloadSpec { kind, name, ..PayloadSpec::default() }),
        data: digest.into(),
        ..StackPayload::default()
    });

    let mount = SourceMount {
        service: "app_web".to_owned(),
        target: "/certs".to_owned(),
        origin_node_id: node(1).id.to_string(),
        origin_path: "/srv/certs".to_owned(),
        ..SourceMount::default()
    };
    let source = StackSource { mounts: vec![mount], ..StackSource::default() };
    let summary = deploy_stack(store, spec, false, context, changes).unwrap();
    let action = Action::Deploy { options: None, access: None };
    let commit = Commit { stack: "app", action, source: Some(&source), author: None };
    stack::commit(store, commit, &summary, context, changes).unwrap();
}

/// Lets the node report files with `digest`. Returns the digest of the files that tasks then get.
fn report(cluster: &mut Cluster, digest: &str) -> String {
    let path = followed_paths(&cluster.store).remove(0);
    let files = ReadProjectPathResponse { digest: digest.to_owned(), data: digest.into() };
    cluster.commit(|store, context, changes| {
        payload_version::add_file_update(store, &path, &files, context, changes)
    });
    cluster.commit(|store, _, changes| payload_version::collect(store, changes));
    followed_paths(&cluster.store).remove(0).digest
}

#[test]
fn changes_are_delivered_unless_they_were_rolled_back() {
    let mut cluster = Cluster::default();
    cluster.commit(|store, context, changes| deploy(store, "one", context, changes));
    assert_eq!(report(&mut cluster, "two"), "two");
    assert_eq!(report(&mut cluster, "broken"), "broken");
    assert_eq!(cluster.store.payloads().count(), 2, "only the newest update is kept");

    cluster.commit(|store, context, changes| deploy(store, "broken", context, changes));
    assert_eq!(report(&mut cluster, "broken"), "broken");
    cluster.commit(|store, context, changes| deploy(store, "one", context, changes));
    assert_eq!(report(&mut cluster, "broken"), "one");
    assert_eq!(report(&mut cluster, "fixed"), "fixed");
}

#[test]
fn deployer_cannot_make_a_node_read_a_path() {
    let mut cluster = Cluster::default();
    let stacks = vec!["app".to_owned()];
    let access = Access { role: UserRole::Deployer.into(), stacks, grants: Vec::new() };
    cluster.commit(|store, context, changes| {
        deploy(store, "one", context, changes);
        Policy::new(store, &access).authorize_changes(changes).unwrap();
    });
    assert_eq!(followed_paths(&cluster.store), []);
}
