//! Refuses a network volume that would take the name of a local volume with data.
//!
//! The node with the data refuses such a mount itself, but the task may start on any other node. A
//! stack's earlier revision does not tell of the data if the stack was removed, so this reads records.

use std::collections::BTreeSet;

use shoal_proto::spec::volume::{self, Kind, Source};
use shoal_proto::v1::{Mount, VolumeState};

use crate::deploy::DeployError;
use crate::store::{Service, Slot, Store, Volume};
use crate::volume::mounts;

/// Checks the network volumes that `service` did not mount before.
pub(in crate::deploy) fn check(store: &Store, service: &Service) -> Result<(), DeployError> {
    let before = || store.service(service.id).into_iter().flat_map(|old| mounts::of_service(old));
    for mount in mounts::of_service(service) {
        let Some(source) = network_source(mount) else { continue };
        if before().any(|old| old.source == mount.source && network_source(old).is_some()) {
            continue;
        }

        let slots = (1..=super::concurrency(service).max(1)).map(Slot);
        let names: BTreeSet<String> =
            slots.filter_map(|slot| mounts::source(service, mount, slot)).collect();
        let mut records = names.iter().flat_map(|name| store.volumes_named(name));
        if let Some(local) = records.find(|record| has_local_data(store, record)) {
            let (name, node) = (local.name.clone(), local.node_name.clone());
            return Err(DeployError::HiddenFiles { name, node, mount: source.to_string() });
        }
    }
    Ok(())
}

fn network_source(mount: &Mount) -> Option<Source> {
    let source = volume::source(&mount.volume.as_ref()?.options).ok()?;
    (source.kind != Kind::Dir && mount.is_on_shared_storage()).then_some(source)
}

fn has_local_data(store: &Store, volume: &Volume) -> bool {
    // A volume that was empty keeps its record when its node gives it driver options.
    let copy = volume.node.and_then(|node| store.node(node)?.copy(&volume.name));
    let is_external = volume.may_be_shared() || copy.is_some_and(|copy| copy.external_storage);
    volume.holds_data() && volume.state != VolumeState::Removed && !is_external
}
