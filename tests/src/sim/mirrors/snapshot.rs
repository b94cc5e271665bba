//! Snapshots of a host's virtual machine.

use std::time::Duration;

use super::agent::SavedFiles;
use super::drbd::{Image, Resource, Roles};
use super::world::Fault;
use super::{HOSTS, Simulation, roles};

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
            images: self.resources.iter().map(|resource| resource.drbd.image(host)).collect(),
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
            resource.drbd.restore(&image.clone().without_memory());
        }
    }

    /// Continues the virtual machine from the snapshot, with its memory.
    pub(super) fn resume_from(&mut self, snapshot: &Snapshot) {
        self.world.log(format_args!("operator: resume host-{} from its snapshot", snapshot.host));
        for (resource, image) in self.resources.iter_mut().zip(&snapshot.images) {
            resource.drbd.restore(image);
            resource.has_differed = true;
        }
    }

    /// Returns whether booting from `snapshot` now leaves evidence, even if no copy has every write.
    pub(super) fn would_notice_boot(&self, snapshot: &Snapshot) -> bool {
        self.holds_for_all(snapshot, |name, drbd, image, roles| {
            drbd.would_notice_boot(&image.clone().with_record(snapshot.files.epoch(name)), roles)
        })
    }

    /// Returns whether continuing from `snapshot` now, with its memory, leaves evidence.
    pub(super) fn would_notice_resume(&self, snapshot: &Snapshot) -> bool {
        self.world.is_running(snapshot.host)
            && self.holds_for_all(snapshot, |_, drbd, image, roles| {
                drbd.would_notice_resume(image, roles, 1)
            })
    }

    fn holds_for_all(
        &self,
        snapshot: &Snapshot,
        test: impl Fn(&str, &Resource<HOSTS>, &Image, Roles<'_>) -> bool,
    ) -> bool {
        let mut copies = self.resources.iter().zip(&snapshot.images);
        snapshot.standby_counts == self.standby_counts()
            && copies.all(|(resource, image)| {
                let roles = self.store.volume_by_name(resource.name).and_then(|own| roles(own));
                roles.is_some_and(|roles| test(resource.name, &resource.drbd, image, roles))
            })
    }

    fn standby_counts(&self) -> Vec<u32> {
        let mirrors = self.store.volumes().flat_map(|volume| &volume.mirror);
        mirrors.map(|mirror| mirror.standby_count).collect()
    }
}
