//! Tests for secret and config versions and their users.

mod properties;

use shoal_proto::v1::{
    PayloadKind, PayloadReference, PayloadSpec, ServiceSpec, TaskState, UpdateState, UpdateStatus,
};

use super::{
    MAX_CONFIG_BYTES, MAX_SECRET_BYTES, PayloadError, PayloadUpdate, check, create, remove, update,
    users,
};
use crate::deploy::{create_service, roll_back_service, update_service};
use crate::rules::payload_version::collect;
use crate::rules::revision::MAX_REVISIONS;
use crate::store::{Service, Store};
use crate::testing::{Cluster, placed, service_spec, task};

fn spec(kind: PayloadKind, name: &str) -> PayloadSpec {
    PayloadSpec { kind: kind.into(), name: name.to_owned(), ..PayloadSpec::default() }
}

fn create_payload(
    cluster: &mut Cluster,
    kind: PayloadKind,
    name: &str,
    data: &[u8],
) -> Result<(), PayloadError> {
    let (created, changes) = cluster
        .propose(|store, context, changes| create(store, spec(kind, name), data, context, changes));
    cluster.apply(changes);
    created.map(drop)
}

fn change(cluster: &mut Cluster, data: &[u8]) -> Vec<String> {
    let wanted = PayloadUpdate { data: Some(data.to_vec()), ..PayloadUpdate::default() };
    let (updated, changes) = cluster.propose(|store, context, changes| {
        update(store, PayloadKind::Secret, "key", &wanted, context, changes)
    });
    cluster.apply(changes);
    updated.unwrap().1
}

fn using(name: &str, secret: &str) -> ServiceSpec {
    let mut spec = service_spec(name, 1);
    let reference = PayloadReference { name: secret.to_owned(), ..PayloadReference::default() };
    spec.task.get_or_insert_default().container.get_or_insert_default().payloads = vec![reference];
    spec
}

/// Creates a cluster with secret `key` and a service web that uses it.
fn used() -> Cluster {
    let mut cluster = Cluster::default();
    create_payload(&mut cluster, PayloadKind::Secret, "key", b"one").unwrap();
    cluster
        .commit(|store, context, changes| {
            create_service(store, using("web", "key"), context, changes)
        })
        .unwrap();
    cluster
}

fn web(store: &Store) -> Service {
    (**store.service_by_name("web").unwrap()).clone()
}

fn version_of_web(store: &Store) -> u64 {
    let spec = web(store).spec;
    let container = spec.task.as_ref().unwrap().container.as_ref().unwrap();
    store.payload(container.payloads[0].payload_id.parse().unwrap()).unwrap().number
}

fn versions(store: &Store) -> Vec<u64> {
    store.payload_versions(PayloadKind::Secret, "key").map(|version| version.number).collect()
}

#[test]
fn rejects_invalid_payloads() {
    let mut cluster = Cluster::default();
    for (kind, name, size, expected) in [
        (PayloadKind::Secret, "key", MAX_SECRET_BYTES, ""),
        (PayloadKind::Secret, "key", 1, "secret key already exists; replace its data"),
        (PayloadKind::Config, "key", MAX_CONFIG_BYTES, ""),
        (PayloadKind::Secret, "big", MAX_SECRET_BYTES + 1, "a secret is limited to 512000 bytes"),
        (PayloadKind::Config, "big", MAX_CONFIG_BYTES + 1, "a config is limited to 1024000 bytes"),
        (PayloadKind::Config, "none", 0, "config none is empty"),
        (PayloadKind::Secret, "a b", 1, "invalid name: expected up to 128 letters"),
    ] {
        let created = create_payload(&mut cluster, kind, name, &vec![0; size]);
        let message = created.err().map(|error| error.to_string()).unwrap_or_default();
        assert!(
            message.contains(expected) && expected.is_empty() == message.is_empty(),
            "{name}: {message}"
        );
    }
}

#[test]
fn validates_template_placeholders() {
    for (data, is_template, expected) in [
        (&b"{{.Task.Slot}} {{secret \"key\"}}"[..], true, ""),
        (&b"{{.Task.Colour}}"[..], false, ""),
        (&b"{{.Task.Colour}}"[..], true, "config page: template: {{.Task.Colour}} is unknown"),
        (&b"\xff"[..], true, "config page: a template must be valid UTF-8"),
    ] {
        let page = PayloadSpec { is_template, ..spec(PayloadKind::Config, "page") };
        let message = check(&page, data).err().map(|error| error.to_string()).unwrap_or_default();
        assert!(
            message.contains(expected) && expected.is_empty() == message.is_empty(),
            "{message}"
        );
    }
}

#[test]
fn new_data_creates_version_and_updates_services() {
    let mut cluster = used();
    assert_eq!(change(&mut cluster, b"one"), Vec::<String>::new(), "the data is unchanged");
    assert_eq!(change(&mut cluster, b"two"), ["web"]);
    assert_eq!((versions(&cluster.store), version_of_web(&cluster.store)), (vec![1, 2], 2));
    let web = web(&cluster.store);
    assert_eq!((web.spec_version, web.update.state()), (2, UpdateState::Updating));
    let newest = cluster.store.revisions(web.id).next_back().unwrap();
    assert_eq!(newest.origin, "secret key updated");
}

fn collected(cluster: &mut Cluster) -> Vec<u64> {
    cluster.commit(|store, _, changes| collect(store, changes));
    versions(&cluster.store)
}

#[test]
fn rollback_restores_old_version() {
    let mut cluster = used();
    change(&mut cluster, b"two");
    let update = UpdateStatus { state: UpdateState::Completed.into(), ..UpdateStatus::default() };
    let done = Service { update, ..web(&cluster.store) };
    cluster.put(done);
    assert_eq!(collected(&mut cluster), [1, 2]);
    let service = web(&cluster.store);
    let back = cluster.commit(|store, context, changes| {
        roll_back_service(
            store,
            &service,
            0,
            shoal_proto::v1::SecretChoice::Replace.into(),
            context,
            changes,
        )
    });
    assert_eq!((back, version_of_web(&cluster.store)), (Ok(1), 1));
}

#[test]
fn old_version_is_deleted_with_last_reference() {
    let mut cluster = used();
    let first = web(&cluster.store);
    cluster.put(placed(task(1, &first, 1), 1, TaskState::Running));
    for number in 2..=MAX_REVISIONS as u64 + 1 {
        change(&mut cluster, format!("data {number}").as_bytes());
        assert_eq!(
            collected(&mut cluster),
            (1..=number).collect::<Vec<_>>(),
            "a task still uses version 1"
        );
    }
    cluster.report(shoal_proto::TaskId::from_bits(1), TaskState::Shutdown);
    assert_eq!(collected(&mut cluster), (2..=MAX_REVISIONS as u64 + 1).collect::<Vec<_>>());
}

#[test]
fn removal_deletes_referencing_revisions() {
    let mut cluster = used();
    let service = web(&cluster.store);
    let plain = service_spec("web", 1);
    cluster
        .commit(|store, context, changes| {
            update_service(store, &service, 0, plain, context, changes)
        })
        .unwrap();
    let remove = |cluster: &mut Cluster| {
        let (removed, changes) =
            cluster.propose(|store, _, changes| remove(store, PayloadKind::Secret, "key", changes));
        cluster.apply(changes);
        removed.map_err(|error| error.to_string())
    };
    let refused = remove(&mut cluster).unwrap_err();
    assert!(
        refused.contains("is used by web"),
        "the update may still roll back to the secret: {refused}"
    );
    let update = UpdateStatus { state: UpdateState::Completed.into(), ..UpdateStatus::default() };
    let done = Service { update, ..web(&cluster.store) };
    cluster.put(done);
    remove(&mut cluster).unwrap();
    let left: Vec<u64> =
        cluster.store.revisions(service.id).map(|revision| revision.id.number).collect();
    assert_eq!((left, versions(&cluster.store)), (vec![2], vec![]));
}

#[test]
fn rejects_removal_while_in_use() {
    let mut cluster = used();
    assert_eq!(users(&cluster.store, PayloadKind::Secret, "key"), ["web"]);
    let (refused, _) =
        cluster.propose(|store, _, changes| remove(store, PayloadKind::Secret, "key", changes));
    assert!(refused.unwrap_err().to_string().contains("is used by web"));
    let web = cluster.store.service_by_name("web").unwrap().clone();
    cluster.delete(crate::store::Key::Service(web.id));
    change(&mut cluster, b"two");
    cluster.commit(|store, _, changes| remove(store, PayloadKind::Secret, "key", changes)).unwrap();
    assert!(versions(&cluster.store).is_empty());
}

#[test]
fn rejects_service_with_missing_secret() {
    let mut cluster = Cluster::default();
    let (refused, _) = cluster.propose(|store, context, changes| {
        create_service(store, using("web", "key"), context, changes)
    });
    assert_eq!(refused.unwrap_err().to_string(), "no such secret: key");
}
