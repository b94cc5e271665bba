//! Refuses a network volume that would take the name of a local volume with data.
//!
//! The node with the data refuses such a mount itself, but the task may start on any other node.

use shoal_proto::v1::{Mount, MountType, VolumeState};

use crate::deploy::DeployError;
use crate::store::{Service, Store, Volume};
use crate::volume::mounts;

/// Checks the network volumes that `service` did not mount before.
pub(super) fn check(store: &Store, service: &Service) -> Result<(), DeployError> {
    let before = || store.service(service.id).into_iter().flat_map(|old| mounts::of_service(old));
    for mount in mounts::of_service(service).filter(|mount| is_network_volume(mount)) {
        if before().any(|old| old.source == mount.source && is_network_volume(old)) {
            continue;
        }
        if let Some(local) = store.volumes_named(&mount.source).find(|own| has_local_data(own)) {
            let (volume, node) = (local.name.clone(), local.node_name.clone());
            return Err(DeployError::HiddenData { volume, node });
        }
    }
    Ok(())
}

fn is_network_volume(mount: &Mount) -> bool {
    mount.r#type() == MountType::Volume
        && mount.is_on_shared_storage()
        && mount.volume.as_ref().is_some_and(|declared| !declared.options.is_empty())
}

fn has_local_data(volume: &Volume) -> bool {
    volume.holds_data() && volume.state != VolumeState::Removed && !volume.may_be_shared()
}
