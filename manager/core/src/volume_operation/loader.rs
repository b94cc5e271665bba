//! Describes the temporary container in which a node loads a dump.

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Message;
use shoal_proto::v1::{
    self, BackupJob, DumpLoader, MountType, VolumeClaim, VolumeOperation, VolumeOperationKind,
    VolumePhase,
};

use crate::store::{Store, Volume};
use crate::volume::mounts::{self, FIRST_SLOT};

/// Returns the container that loads a dump into `volume`, or `None` if the job has no `load` command
/// or its service does not mount the volume.
pub(crate) fn describe(store: &Store, volume: &Volume, job: &BackupJob) -> Option<DumpLoader> {
    let service = store.service_by_name(&job.policy.as_ref()?.load.as_ref()?.service)?;
    let slot = volume.slot.unwrap_or(FIRST_SLOT);
    let own = if job.load_as.is_empty() { &volume.source } else { &job.load_as };

    let data = mounts::of_service(service).filter(|mount| {
        matches!(mount.r#type(), MountType::Volume | MountType::Bind) && !mount.source.is_empty()
    });
    let claims = data.filter_map(|mount| {
        let name = match mount.source == *own {
            true => volume.name.clone(),
            false => mounts::source(service, mount, slot)?,
        };
        Some(VolumeClaim { target: mount.target.clone(), name, ..VolumeClaim::default() })
    });
    let volume_claims: Vec<_> = claims.collect();
    volume_claims.iter().find(|claim| claim.name == volume.name)?;

    let used = service.spec.task().container().payloads.iter().filter(|used| !used.merge);
    let payloads = used.filter_map(|used| store.payload(used.payload_id.parse().ok()?));
    let login = service.registry_auth.and_then(|id| store.payload(id));
    Some(DumpLoader {
        task: Some(v1::Task {
            service_id: service.id.to_string(),
            service_name: service.spec.name.clone(),
            slot: slot.0,
            spec: Some(v1::TaskSpec::clone(&service.task_spec())),
            untrusted_tag: service.untrusted_tag,
            image_limits: service.image_limits.clone(),
            volume_claims,
            ..v1::Task::default()
        }),
        payloads: payloads.map(|payload| (&**payload).into()).collect(),
        login: login.map(|login| (&**login).into()),
    })
}

/// Returns the encoded loaders that `node` needs now. They contain the secrets of their services.
pub(crate) fn for_step(
    store: &Store,
    (operation, volumes): (&VolumeOperation, &[Arc<Volume>]),
    node: &str,
) -> BTreeMap<String, Vec<u8>> {
    let is_needed = operation.kind() == VolumeOperationKind::Restore
        && operation.phase() == VolumePhase::Online
        && operation.target_node_id == node;
    let loaders = volumes.iter().filter(|_| is_needed).filter_map(|volume| {
        let loader = match store.restore_plan(&operation.batch) {
            Some(plan) => plan.loaders.get(&volume.name)?.encode_to_vec(),
            None => describe(store, volume, operation.job(&volume.name)?)?.encode_to_vec(),
        };
        Some((volume.name.clone(), loader))
    });
    loaders.collect()
}
