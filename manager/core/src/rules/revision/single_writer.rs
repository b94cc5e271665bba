//! Keeps a rollback from giving one replica's data to several.
//!
//! A rollback combines an old spec with the current replica count. Neither a deploy nor a scaling has
//! checked that combination, and an automatic rollback cannot ask how the replicas share the data.

use std::sync::Arc;

use shoal_proto::v1::{Mount, ServiceSpec, TaskState, VolumeReplicas};
use shoal_proto::volume::describe;

use crate::rules::mounts;
use crate::store::{Service, ServiceMode, Store};

/// Returns why a return of `service` to `spec` must leave one replica, if it must. `spec` has the
/// replica count of the service's or stack's revision `number`.
pub(crate) fn scale_down_reason(
    store: &Store,
    service: &Service,
    spec: &ServiceSpec,
    number: u64,
) -> Option<String> {
    let earlier = Service { spec: Arc::new(spec.clone()), ..service.clone() };
    let (ServiceMode::Replicated(2..), ServiceMode::Replicated(..=1)) =
        (service.mode(), earlier.mode())
    else {
        return None;
    };

    let is_written = |mount: &&Mount| mount.is_node_local() && !mount.read_only;
    let is_shared_now = |mount: &Mount| {
        mounts::of_service(service).filter(is_written).any(|current| {
            current.source == mount.source
                && mounts::replicas(store, service, current) != VolumeReplicas::Separate
        })
    };
    let undecided = mounts::of_service(&earlier).filter(is_written).filter(|mount| {
        mounts::replicas(store, &earlier, mount) == VolumeReplicas::Unspecified
            && !is_shared_now(mount)
            && !was_shared(store, service, mount)
    });
    let mut sources =
        undecided.filter_map(|mount| mounts::source(&earlier, mount, mounts::FIRST_SLOT));
    Some(format!(
        "{} now has one replica, as the only writer of {} in revision {number}",
        service.spec.name,
        describe(&sources.next()?),
    ))
}

/// Returns whether several slots have run with `mount`. Scaling leaves no trace in a revision.
fn was_shared(store: &Store, service: &Service, mount: &Mount) -> bool {
    let mut writers = store.service_tasks(service.id).filter(|task| {
        let has_run = task.state() == TaskState::Running || task.status.run_seconds > 0;
        has_run && mounts::of_task(&task.spec).any(|own| own == mount)
    });
    let Some(first) = writers.next() else { return false };
    writers.any(|other| other.slot != first.slot)
}

#[cfg(test)]
mod tests {
    use shoal_proto::ServiceId;
    use shoal_proto::v1::MountType;

    use super::*;
    use crate::rules::revision::{initial, roll_back_to, with_spec};
    use crate::testing::{Cluster, placed, service, service_spec, task};

    const DB: ServiceId = ServiceId::from_bits(1);

    fn spec(replicas: u64, mount: Option<&Mount>) -> ServiceSpec {
        let mut spec = service_spec("db", replicas);
        let container = spec.task.get_or_insert_default().container.get_or_insert_default();
        container.mounts.extend(mount.cloned());
        container.image = format!("db:{replicas}");
        spec
    }

    #[test]
    fn rollback_adds_no_writer_without_a_choice() {
        let mount = |kind: MountType, source: &str| Mount {
            r#type: kind.into(),
            source: source.to_owned(),
            target: "/data".to_owned(),
            ..Mount::default()
        };
        let volume = mount(MountType::Volume, "data");
        let path = mount(MountType::Bind, "/srv/data");
        let per_slot = mount(MountType::Volume, "data{{.Task.Slot}}");
        let read_only = Mount { read_only: true, ..volume.clone() };
        let shared = Mount { replicas: VolumeReplicas::Shared.into(), ..volume.clone() };
        let separate_path = Mount { replicas: VolumeReplicas::Separate.into(), ..path.clone() };
        // The earlier replicas and mount, the mount of the three current replicas, and the result.
        let cases = [
            (1, &volume, Some(&read_only), 1),
            (1, &volume, None, 1),
            (1, &path, None, 1),
            (1, &path, Some(&separate_path), 1),
            (1, &path, Some(&path), 3),
            (1, &read_only, None, 3),
            (1, &shared, None, 3),
            (1, &per_slot, None, 3),
            (2, &path, None, 3),
        ];
        for (case, (replicas, earlier, current, expected)) in cases.into_iter().enumerate() {
            let mut cluster = Cluster::default();
            cluster.commit(|store, context, changes| {
                initial(DB, spec(replicas, Some(earlier)), None, "db", context)
                    .put(store, context, changes);
            });
            cluster.commit(|store, context, changes| {
                with_spec(store, store.service(DB).unwrap(), spec(3, current), "updated", context)
                    .put(store, context, changes);
            });

            let restored = cluster.with(|store, context| {
                let first = store.revisions(DB).next().unwrap();
                roll_back_to(store, store.service(DB).unwrap(), first, "failed", context).service
            });

            assert_eq!(restored.mode(), ServiceMode::Replicated(expected), "case {case}");
            let is_explained = restored.update.message.contains("db now has one replica");
            assert_eq!(is_explained, expected == 1, "case {case}: {}", restored.update.message);
        }
    }

    #[test]
    fn replicas_that_have_shared_the_data_stay() {
        let path = Mount {
            r#type: MountType::Bind.into(),
            source: "/srv/data".to_owned(),
            ..Mount::default()
        };
        let with = |spec| Service { spec: Arc::new(spec), ..service(1, "db", 1) };
        let (earlier, current) = (with(spec(1, Some(&path))), with(spec(3, None)));
        let mut cluster = Cluster::default();
        cluster.put(current.clone());

        for (slot, is_scaled_down) in [(1, true), (2, false)] {
            cluster.put(placed(task(slot.into(), &earlier, slot), 1, TaskState::Running));

            let reason = scale_down_reason(&cluster.store, &current, &earlier.spec, 1);

            assert_eq!(reason.is_some(), is_scaled_down, "with {slot} slots");
        }
    }
}
