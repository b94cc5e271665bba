//! Snapshots of a host's virtual machine.

use std::time::Duration;

use shoal_core::store::Volume;
use shoal_proto::v1::MirrorState;

use super::agent::SavedFiles;
use super::drbd::Image;
use super::world::Fault;
use super::{Simulation, host_of, node_id};

pub(super) struct Snapshot {
    host: usize,
    files: SavedFiles,
    images: Vec<Image>,
    /// The `standby_count` of each volume, which changes when a copy is replaced.
    standby_counts: Vec<u32>,
}

impl Simulation {
    pub(super) fn snapshot(&mut self, host: usize) -> Snapshot {
        self.world.log(format_args!("operator: take a snapshot of host-{host}"));
        Snapshot {
            host,
            files: self.agents[host].saved_files(),
            images: self.resources.iter().map(|resource| resource.image(host)).collect(),
            standby_counts: self.standby_counts(),
        }
    }

    /// Cuts the host's power for `downtime`, and boots it from the snapshot's disks.
    pub(super) fn boot_from(&mut self, snapshot: &Snapshot, downtime: Duration) {
        let host = snapshot.host;
        self.world.log(format_args!("operator: boot host-{host} from {}", snapshot.files));
        self.world.inject(host, Fault::PowerCut, downtime);

        self.agents[host].restore_files(snapshot.files.clone());
        for (resource, image) in self.resources.iter_mut().zip(&snapshot.images) {
            resource.restore_disk(host, image);
        }
    }

    /// Continues the virtual machine from the snapshot, with its memory.
    pub(super) fn resume_from(&mut self, snapshot: &Snapshot) {
        self.world.log(format_args!("operator: resume host-{} from its snapshot", snapshot.host));
        for (resource, image) in self.resources.iter_mut().zip(&snapshot.images) {
            resource.restore_memory(snapshot.host, image, &mut self.world);
        }
    }

    /// Returns whether any protocol could lose nothing if the host booted from `snapshot` now. The
    /// other copy must have every acknowledged write, and evidence that it is the newer one.
    pub(super) fn can_survive(&self, snapshot: &Snapshot) -> bool {
        let mut copies = self.resources.iter().zip(&snapshot.images);
        snapshot.standby_counts == self.standby_counts()
            && copies.all(|(resource, image)| {
                let volume = self.store.volume_by_name(resource.name);
                let Some(volume) = volume else { return false };
                let Some(other) = partner(volume, snapshot.host) else { return false };

                let is_newer = resource.has_position_after(other, image);
                let is_primary = volume.node == Some(node_id(snapshot.host));
                // The leader may already be about to let the host run alone in the other cases.
                let is_noticed = match volume.mirror.as_ref().map(|mirror| mirror.state()) {
                    Some(MirrorState::Protected) if is_primary => {
                        is_newer && resource.is_replicated(snapshot.host, 0, &self.world)
                    }
                    Some(MirrorState::Protected | MirrorState::Syncing) => is_newer && !is_primary,
                    Some(MirrorState::Standalone) => !is_primary,
                    _ => false,
                };
                is_noticed && resource.is_durable(other)
            })
    }

    fn standby_counts(&self) -> Vec<u32> {
        let mirrors = self.store.volumes().flat_map(|volume| &volume.mirror);
        mirrors.map(|mirror| mirror.standby_count).collect()
    }
}

/// Returns the other host of the pair, if `host` belongs to it.
fn partner(volume: &Volume, host: usize) -> Option<usize> {
    let pair = [host_of(volume.node?), host_of(volume.standby()?)];
    pair.iter().position(|member| *member == host).map(|index| pair[1 - index])
}
