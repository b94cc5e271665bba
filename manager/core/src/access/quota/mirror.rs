//! Limits a deployer's mirrored volumes. Each takes its full size on two nodes, and one of the
//! cluster's few replication ports, so the default quota is zero.

use std::collections::BTreeMap;

use shoal_proto::ByteSize;
use shoal_proto::v1::VolumeReplicas;

use crate::access::{Denied, Grant, GrantKind, Policy};
use crate::store::{ServiceMode, Store};
use crate::volume::mounts;

impl Policy<'_> {
    /// Checks that the user's mirrors in `after` are within the quota, or have not grown.
    pub(super) fn check_mirror_quota(&self, after: &Store) -> Result<(), Denied> {
        let kind = GrantKind::QuotaMirror;
        let total = Policy::new(after, self.access).mirror_bytes();
        let limit = self.limit(kind, 0);
        if total <= limit || total <= self.mirror_bytes() {
            return Ok(());
        }

        let subject = format!(
            "your stacks would have {} of mirrored volumes, but the token's quota is {}. A higher \
             quota",
            ByteSize(total),
            ByteSize(limit)
        );
        let pattern = format!("{}MiB", total.div_ceil(1 << 20));
        Err(Denied::Grant { subject, grant: Grant { kind, pattern } })
    }

    /// Returns the size of the mirrors that the user has, or that the user's stacks will create.
    fn mirror_bytes(&self) -> u64 {
        let store = self.store;
        let mut by_source = BTreeMap::<&str, u64>::new();
        let grants: Vec<Grant> = self.grants().collect();
        for volume in store.mirror_candidates() {
            let device = volume.mirror.as_ref().map_or(0, |mirror| mirror.size_bytes);
            let bytes = volume.mirror_bytes.max(device);
            if bytes > 0 && self.counts_volume(volume, &grants) {
                let sum = by_source.entry(&volume.source).or_default();
                *sum = sum.saturating_add(bytes);
            }
        }

        for stack in store.stacks().filter(|stack| self.manages(&stack.spec.name)) {
            let mut declared = Vec::from_iter(
                stack.spec.volumes.iter().map(|volume| (&volume.name, volume.mirror_bytes)),
            );
            for service in store.stack_services(stack.id) {
                let slots = match service.mode() {
                    ServiceMode::Replicated(count) => count,
                    ServiceMode::ReplicatedJob { completions, .. } => completions,
                    ServiceMode::Global | ServiceMode::GlobalJob => 1,
                };
                let separate = mounts::of_service(service).filter(|mount| {
                    mounts::replicas(store, service, mount) == VolumeReplicas::Separate
                });
                declared.extend(separate.map(|mount| {
                    (
                        &mount.source,
                        store.declared_mirror_bytes(&mount.source).saturating_mul(slots),
                    )
                }));
            }

            for (source, bytes) in declared {
                let known = by_source.entry(source).or_default();
                *known = bytes.max(*known);
            }
        }
        by_source.into_values().fold(0, u64::saturating_add)
    }
}
