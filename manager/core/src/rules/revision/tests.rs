//! Property tests for revision history.

use std::time::Duration;

use proptest::prelude::any;
use shoal_proto::ServiceId;
use shoal_proto::v1::{PortSpec, ServiceSpec};

use super::{MAX_REVISIONS, initial, roll_back_to, set_replicas, with_spec, without_replicas};
use crate::store::{ServiceMode, Store};
use crate::testing::{Cluster, Lcg, for_any, host_port, port, service_spec};

const WEB: ServiceId = ServiceId::from_bits(1);

fn assert_kept(store: &Store) {
    let service = store.service(WEB).unwrap();
    let revisions: Vec<_> = store.revisions(WEB).collect();
    assert!((1..=MAX_REVISIONS).contains(&revisions.len()), "{} are kept", revisions.len());
    let current = revisions.last().unwrap();
    assert_eq!(
        without_replicas(&current.spec),
        without_replicas(&service.spec),
        "the last revision matches the current spec"
    );
    assert_eq!(current.spec_version, service.spec_version);
    assert!(revisions.windows(2).all(|pair| pair[0].id.number + 1 == pair[1].id.number));
    for revision in &revisions {
        assert!(revision.spec_version <= service.last_spec_version);
        for other in &revisions {
            let are_same = revision.spec.task == other.spec.task;
            let message = "task specs and spec versions must map one-to-one";
            assert_eq!(are_same, revision.spec_version == other.spec_version, "{message}");
        }
    }
}

#[test]
fn keeps_latest_ten_revisions_with_current_last() {
    for_any(100, any::<u64>(), |seed| {
        let mut random = Lcg(seed);
        let mut cluster = Cluster::default();
        cluster.commit(|store, context, changes| {
            let spec = service_spec("web", 1);
            initial(WEB, spec, None, "web", context).put(store, context, changes);
        });
        let mut replicas = 1;
        for step in 0..40 {
            cluster.now += Duration::from_secs(1);
            let old = cluster.store.service(WEB).unwrap().clone();
            let mut spec = (*old.spec).clone();
            let mut back = None;
            match random.below(6) {
                0 => {
                    replicas = random.below(5);
                    set_replicas(&mut spec, replicas);
                }
                1 => drop(spec.labels.insert("step".to_owned(), random.below(3).to_string())),
                2 | 3 => {
                    // Images repeat, sometimes after their revision was pruned.
                    let image = format!("app:{}", random.below(15));
                    let task = spec.task.get_or_insert_default();
                    task.container.get_or_insert_default().image = image;
                }
                4 => {
                    let count = cluster.store.revisions(WEB).count() as u64;
                    back = cluster.store.revisions(WEB).nth(random.below(count) as usize).cloned();
                }
                // Reapply the unchanged spec.
                _ => {}
            }
            cluster.commit(|store, context, changes| {
                let revised = match &back {
                    Some(revision) => roll_back_to(store, &old, revision, "", context),
                    None => with_spec(store, &old, spec, "updated", context),
                };
                revised.put(store, context, changes);
            });
            assert_kept(&cluster.store);
            let service = cluster.store.service(WEB).unwrap();
            assert_eq!(service.mode(), ServiceMode::Replicated(replicas), "step {step}");
            assert!(service.last_spec_version >= old.last_spec_version);
            if let Some(revision) = back {
                assert_eq!(
                    service.spec.task, revision.spec.task,
                    "the spec should match revision {}",
                    revision.id
                );
            }
        }
    });
}

/// Deploys each list of ports in turn. Returns the spec versions.
fn versions_with_ports(cluster: &mut Cluster, steps: Vec<Vec<PortSpec>>) -> Vec<u64> {
    let deploy = |ports| {
        let spec = ServiceSpec { ports, ..service_spec("web", 1) };
        cluster.commit(|store, context, changes| match store.service(WEB) {
            Some(old) => with_spec(store, old, spec, "", context).put(store, context, changes),
            None => initial(WEB, spec, None, "web", context).put(store, context, changes),
        });
        cluster.store.service(WEB).unwrap().spec_version
    };
    steps.into_iter().map(deploy).collect()
}

#[test]
fn only_a_real_change_of_host_ports_replaces_tasks() {
    let at = |ip: &str| PortSpec { host_ip: ip.to_owned(), ..host_port(80) };
    let steps = vec![
        vec![at("0::0"), host_port(81)],
        vec![host_port(81), at("::"), port(82)],
        vec![host_port(81), at("::1")],
        vec![host_port(81), PortSpec { target_port: 1, ..at("::1") }],
        vec![port(81)],
        vec![at("::"), host_port(81)],
    ];
    assert_eq!(versions_with_ports(&mut Cluster::default(), steps), [1, 1, 2, 3, 4, 1]);
}

#[test]
fn host_port_that_changed_within_a_version_is_restored_with_new_tasks() {
    let mut cluster = Cluster::default();
    versions_with_ports(&mut cluster, vec![vec![host_port(80)]]);
    // Release 0.1 kept the spec version.
    cluster.commit(|store, context, changes| {
        let spec = ServiceSpec { ports: vec![host_port(81)], ..service_spec("web", 1) };
        let mut new = with_spec(store, store.service(WEB).unwrap(), spec, "", context);
        (new.service.spec_version, new.service.last_spec_version) = (1, 1);
        new.revision.as_mut().unwrap().spec_version = 1;
        new.put(store, context, changes);
    });
    let steps = vec![vec![host_port(81)], vec![host_port(80)]];
    assert_eq!(versions_with_ports(&mut cluster, steps), [1, 2]);
}
