//! Finds the images with which removed services have used the data that a deploy takes up again.

use std::collections::BTreeMap;

use shoal_compose::Stack;
use shoal_proto::spec::image_name;
use shoal_proto::v1::{
    ClusterVolume, ImageOrigin, ListClusterVolumesRequest, Mount, ServiceSpec, VolumeState,
};
use shoal_rpc::client::Client;

use super::DeployedImage;
use crate::DeployState;

/// Returns the records of the data that the services of `stack` may take up.
pub(super) async fn records(
    client: &Client,
    stack: &Stack,
    state: &DeployState,
) -> Vec<ClusterVolume> {
    // The state has only the records of this stack's name.
    if may_reuse_other_data(stack, &state.services)
        && let Ok(all) = client.list(ListClusterVolumesRequest::default()).await
    {
        return all;
    }
    state.stack.volumes.clone()
}

/// Returns whether a new service writes to a volume or host path that another stack may have left.
pub(super) fn may_reuse_other_data(
    stack: &Stack,
    deployed: &BTreeMap<String, ServiceSpec>,
) -> bool {
    let prefix = format!("{}_", stack.spec.name);
    let is_foreign = |mount: &Mount| {
        !mount.read_only && !mount.source.is_empty() && !mount.source.starts_with(&prefix)
    };
    let specs = stack.spec.services.iter().filter_map(|service| service.spec.as_ref());
    let mut new = specs.filter(|spec| !deployed.contains_key(&spec.name));
    new.any(|spec| spec.task().container().mounts.iter().any(is_foreign))
}

/// Returns the former image of each service of `stack` that has one, by the service's full name.
pub(super) fn of_stack(
    stack: &Stack,
    records: &[ClusterVolume],
) -> BTreeMap<String, DeployedImage> {
    let specs = stack.spec.services.iter().filter_map(|service| service.spec.as_ref());
    specs.filter_map(|spec| Some((spec.name.clone(), of_service(spec, records)?))).collect()
}

/// Returns the image that ran under the image name of `spec`, on data that `spec` mounts or that
/// belonged to a service of its name. A spec does not name its anonymous volumes.
fn of_service(spec: &ServiceSpec, records: &[ClusterVolume]) -> Option<DeployedImage> {
    let container = spec.task().container();
    let name = image_name::with_default_tag(&container.image);
    // A volume that is recorded as empty counts, because an unreachable node cannot report a write.
    let has_copy = |record: &&ClusterVolume| {
        matches!(record.state(), VolumeState::Ready | VolumeState::Adopting)
    };

    let mut candidates = Vec::new();
    for record in records.iter().filter(has_copy) {
        let is_mounted = container.mounts.iter().any(|mount| mount.source == record.source);
        let version = record.meta.as_ref().map(|meta| meta.version);
        for user in record.users.iter().filter(|user| user.former) {
            let is_namesake = user.service == spec.name;
            if (is_mounted || is_namesake) && image_name::without_digest(&user.image) == name {
                candidates.push(((is_mounted, is_namesake, version), user));
            }
        }
    }

    let (_, user) = candidates.into_iter().max_by_key(|(rank, _)| *rank)?;
    let origin = if user.private_image { ImageOrigin::Private } else { ImageOrigin::Registry };
    Some(DeployedImage { name: user.image.clone(), origin })
}
