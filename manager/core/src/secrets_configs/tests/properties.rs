//! Property tests for payload garbage collection under random service, task and update changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proptest::prelude::any;
use shoal_proto::v1::{PayloadKind, PayloadReference, TaskState, UpdateState, UpdateStatus};
use shoal_proto::{PayloadId, TaskId};

use super::{collect, create_payload, update, using};
use crate::deploy::{create_service, roll_back_service};
use crate::secrets_configs::PayloadUpdate;
use crate::store::{Key, Service, Store};
use crate::testing::{Cluster, Lcg, for_any, placed, task};

const NAMES: [&str; 2] = ["key", "other"];

fn ids(references: &[PayloadReference]) -> impl Iterator<Item = PayloadId> {
    references.iter().map(|reference| reference.payload_id.parse().unwrap())
}

/// Returns the payloads referenced by services, revisions and non-terminal tasks.
fn in_use(store: &Store) -> BTreeSet<PayloadId> {
    let mut used = BTreeSet::new();
    for service in store.services() {
        let kept = store.revisions(service.id).map(|revision| &revision.spec);
        for task in kept.chain([&service.spec]).filter_map(|spec| spec.task.as_ref()) {
            used.extend(ids(&task.container.as_ref().unwrap().payloads));
        }
    }
    for task in store.tasks().filter(|task| task.holds_resources()) {
        used.extend(ids(&task.spec.container.as_ref().unwrap().payloads));
    }
    used
}

fn assert_collected(cluster: &mut Cluster, newest: &BTreeMap<&str, u64>) {
    let ((), changes) = cluster.propose(|store, _, changes| collect(store, changes));
    cluster.apply(changes);
    let ((), again) = cluster.propose(|store, _, changes| collect(store, changes));
    assert!(again.is_empty(), "collection is not idempotent: {again:?}");
    let store = &cluster.store;
    let used = in_use(store);
    for id in &used {
        assert!(store.payload(*id).is_some(), "{id} was deleted while in use");
    }
    for (name, number) in newest {
        let versions: Vec<_> = store.payload_versions(PayloadKind::Secret, name).collect();
        let (last, older) = versions.split_last().expect("the latest version is kept");
        assert_eq!(last.number, *number, "{name}");
        for version in older {
            assert!(used.contains(&version.id), "{name} {} is unused but was kept", version.number);
        }
    }
}

#[test]
fn collects_exactly_the_unused_versions() {
    for_any(100, any::<u64>(), |seed| {
        let mut random = Lcg(seed);
        let mut cluster = Cluster::default();
        let mut newest = BTreeMap::new();
        for name in NAMES {
            create_payload(&mut cluster, PayloadKind::Secret, name, b"first").unwrap();
            newest.insert(name, 1);
        }
        for step in 0..60 {
            let services: Vec<Arc<Service>> = cluster.store.services().cloned().collect();
            let service =
                services.get(random.below(services.len().max(1) as u64) as usize).cloned();
            match (random.below(8), service) {
                (0 | 1, _) => {
                    let name = NAMES[random.below(2) as usize];
                    let data = Some(format!("data {step}").into_bytes());
                    let wanted = PayloadUpdate { data, ..PayloadUpdate::default() };
                    let (updated, changes) = cluster.propose(|store, context, changes| {
                        update(store, PayloadKind::Secret, name, &wanted, context, changes)
                    });
                    updated.unwrap();
                    cluster.apply(changes);
                    *newest.entry(name).or_insert(0) += 1;
                }
                (2, _) | (_, None) => {
                    let secret = NAMES[random.below(2) as usize];
                    let spec = using(&format!("web-{step}"), secret);
                    cluster
                        .commit(|store, context, changes| {
                            create_service(store, spec, context, changes)
                        })
                        .unwrap();
                }
                (3, Some(service)) => {
                    let new = task(step + 1, &service, step as u64 + 1);
                    cluster.put(placed(new, 1, TaskState::Running));
                }
                (4, Some(service)) => {
                    // Simulate the update finishing.
                    let state = match service.update.state() {
                        UpdateState::RollingBack => UpdateState::RolledBack,
                        _ => UpdateState::Completed,
                    };
                    let update = UpdateStatus { state: state.into(), ..UpdateStatus::default() };
                    cluster.put(Service { update, ..(*service).clone() });
                }
                (5, Some(service)) => {
                    let (back, changes) = cluster.propose(|store, context, changes| {
                        roll_back_service(
                            store,
                            &service,
                            0,
                            shoal_proto::v1::SecretChoice::Replace.into(),
                            context,
                            changes,
                        )
                    });
                    if back.is_ok() {
                        cluster.apply(changes);
                    }
                }
                (6, Some(service)) if services.len() > 3 => {
                    cluster.delete(Key::Service(service.id));
                }
                _ => {
                    let going = cluster.store.tasks().filter(|task| task.holds_resources());
                    let ended: Vec<TaskId> =
                        going.map(|task| task.id).filter(|_| random.below(2) == 0).collect();
                    for task in ended {
                        cluster.report(task, TaskState::Shutdown);
                    }
                }
            }
            if random.below(3) > 0 {
                assert_collected(&mut cluster, &newest);
            }
        }
    });
}
