//! Tests of revisions, rollback and diffs.

use shoal_proto::v1::{ContainerSpec, PayloadKind, PayloadReference, PayloadSpec, StackPayload};

use super::*;
use crate::deploy::deploy_stack;
use crate::testing::{Cluster, declared, stack_spec};

const CAUSE: Cause<'_> = Cause {
    origin: "deployed",
    kind: crate::store::RevisionKind::Deployed,
    author: None,
    source: None,
    after_failure: false,
};

fn container(spec: &mut StackSpec) -> &mut ContainerSpec {
    declared(spec, "web").task.get_or_insert_default().container.get_or_insert_default()
}

fn with_secret(data: &str) -> StackSpec {
    let mut spec = stack_spec("app", &["web"]);
    spec.payloads.push(StackPayload {
        key: "key".to_owned(),
        spec: Some(PayloadSpec { name: "app_key".to_owned(), ..PayloadSpec::default() }),
        data: data.into(),
        ..StackPayload::default()
    });
    let [payload_id, name, target] = ["key", "app_key", "key"].map(str::to_owned);
    let used = PayloadReference { payload_id, name, target, ..PayloadReference::default() };
    container(&mut spec).payloads.push(used);
    spec
}

fn deploy(cluster: &mut Cluster, spec: &StackSpec) -> Option<u64> {
    let (undo, changes) = cluster.propose(|store, context, changes| {
        deploy_stack(store, spec.clone(), true, context, changes).unwrap();
        record(store, "app", CAUSE, context, changes).unwrap()
    });
    cluster.apply(changes);
    undo
}

fn revisions(cluster: &Cluster) -> Vec<Arc<StackRevision>> {
    let stack = cluster.store.stack_by_name("app").unwrap();
    cluster.store.stack_revisions(stack.id).cloned().collect()
}

#[test]
fn spec_version_leads_to_the_deploy_that_has_introduced_it() {
    let mut cluster = Cluster::default();
    // The second deploy leaves `web` as it is, and the last returns to its first spec version.
    for (services, hostname, expected) in [
        (&["web"][..], "a", &[(1, 1, 1)][..]),
        (&["web", "db"], "a", &[(1, 1, 1)]),
        (&["web", "db"], "b", &[(1, 1, 1), (2, 2, 3)]),
        (&["web", "db"], "a", &[(1, 3, 4), (2, 2, 3)]),
    ] {
        let mut spec = stack_spec("app", services);
        container(&mut spec).hostname = hostname.to_owned();
        deploy(&mut cluster, &spec);

        let web = cluster.store.service_by_name("app_web").unwrap();
        let found = crate::rules::deployed_revisions::by_spec_version(&cluster.store, web);
        let found =
            found.iter().map(|(version, numbers)| (*version, numbers.service, numbers.stack));
        assert_eq!(Vec::from_iter(found), expected);
    }
}

#[test]
fn history_is_bounded_and_skips_unchanged_deploys() {
    let mut cluster = Cluster::default();
    for number in 0..15 {
        let spec = with_secret(&number.to_string());
        assert_eq!(deploy(&mut cluster, &spec), (number > 0).then_some(number));
        assert_eq!(deploy(&mut cluster, &spec), None);
    }
    let stored = (*cluster.store.stack_by_name("app").unwrap().spec).clone();
    assert_eq!(deploy(&mut cluster, &stored), None, "the stored spec must keep its secret");
    assert!(revisions(&cluster).iter().map(|revision| revision.id.number).eq(6..=15));
}

#[test]
fn rollback_restores_the_secret_and_keeps_tasks_that_still_have_it() {
    let mut cluster = Cluster::default();
    deploy(&mut cluster, &with_secret("old"));
    deploy(&mut cluster, &with_secret("new"));
    let first = revisions(&cluster).remove(0);
    cluster.commit(|store, context, changes| {
        roll_back(store, &first, RollbackOptions::default(), context, changes).unwrap()
    });
    let secret = cluster.store.newest_payload(PayloadKind::Secret, "app_key").unwrap();
    assert_eq!(&*secret.data, b"old");
    assert_eq!(cluster.store.service_by_name("app_web").unwrap().spec_version, 1);
}

#[test]
fn update_between_deploys_becomes_the_revision_to_return_to() {
    let mut cluster = Cluster::default();
    deploy(&mut cluster, &with_secret("old"));
    let mut web = (**cluster.store.service_by_name("app_web").unwrap()).clone();
    Arc::make_mut(&mut web.spec).sticky = true;
    cluster.put(web);
    assert_eq!(deploy(&mut cluster, &with_secret("new")), Some(2));
    assert!(diff::services(&revisions(&cluster)[1].snapshot)["app_web"].sticky);
}

#[test]
fn diff_hides_environment_values_and_interpolated_passwords() {
    let (old, mut new) = (stack_spec("app", &["web"]), stack_spec("app", &["web"]));
    container(&mut new).env = vec!["URL=private".to_owned()];
    container(&mut new).args = vec!["--password=a\"bcd".to_owned()];
    let variables = [("db_password".to_owned(), "a\"bcd".to_owned())].into();
    let project = Some(ComposeProject { variables, ..ComposeProject::default() });
    let source = StackSource { project, ..StackSource::default() };
    let changes = diff::between(&old, &new, [None, Some(&source)], false);
    let fields: Vec<_> =
        changes[0].fields.iter().map(|field| (&*field.path, field.after())).collect();
    assert_eq!(fields, [("command", "[--password=(hidden)]"), ("environment.URL", "(hidden)")]);
    assert!(changes[0].fields.iter().all(|field| field.revealed_after.is_none()));
    let changes = diff::between(&old, &new, [None, Some(&source)], true);
    let values: Vec<_> = changes[0].fields.iter().map(|field| field.revealed_after()).collect();
    assert_eq!(values, ["[--password=a\"bcd]", "private"]);
}
