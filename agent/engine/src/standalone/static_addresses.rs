//! Passes static addresses between this node's containers.
//!
//! The managers allocate an address from a container's creation, but in Docker only a running
//! container holds one. Compose and Portainer rely on that: they create the replacement of a
//! container before they remove it. A container without allocations gets them at its next start.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::v1::{ContainerNetwork, ContainerRecord, NetworkAttachment};

use super::network_attachment::cluster_networks;
use super::{StandaloneContainer, StandaloneContainers, StandaloneError};

/// How long to wait for an operation on the container that holds an address.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(5);

impl StandaloneContainers {
    /// Allocates the attachments for new network settings. Allocates none if the container is
    /// stopped and another container on this node holds one of its static addresses.
    pub(super) async fn reserve_attachments(
        &self,
        record: &ContainerRecord,
    ) -> Result<Vec<NetworkAttachment>, StandaloneError> {
        match record.attached || self.address_holders(record).is_empty() {
            true => self.claim_attachments(record).await,
            false => self.allocate_attachments(&without_networks(record.clone())).await,
        }
    }

    /// Allocates the attachments, taking static addresses from stopped containers.
    pub(super) async fn claim_attachments(
        &self,
        record: &ContainerRecord,
    ) -> Result<Vec<NetworkAttachment>, StandaloneError> {
        let mut holders = self.address_holders(record);
        holders.retain(|holder| !holder.may_run());
        for holder in &holders {
            let busy = tokio::time::timeout(HOLDER_TIMEOUT, holder.busy.lock()).await;
            if busy.is_ok() && !holder.may_run() {
                self.allocate_attachments(&without_networks(holder.record())).await?;
                self.change(holder, |record| record.networks.clear());
                self.persist(holder).await;
            }
        }
        self.allocate_attachments(record).await
    }

    /// Returns the other containers on this node that hold a static address of `record`.
    fn address_holders(&self, record: &ContainerRecord) -> Vec<Arc<StandaloneContainer>> {
        let mut wanted = cluster_networks(record.config());
        wanted.retain(|network| !network.address.is_empty() || !network.address6.is_empty());
        if wanted.is_empty() {
            return Vec::new();
        }
        let mut others = self.all();
        others.retain(|other| other.id != record.id && holds_any(&other.record(), &wanted));
        others
    }
}

fn holds_any(record: &ContainerRecord, wanted: &[ContainerNetwork]) -> bool {
    cluster_networks(record.config()).iter().zip(&record.networks).any(|(own, held)| {
        wanted.iter().any(|network| {
            let is_same_network =
                network.network == own.network || network.network == held.network_id;
            let is_same_ipv4 = held.address.split('/').next() == Some(network.address.as_str());
            let is_same_ipv6 = !network.address6.is_empty() && network.address6 == own.address6;
            is_same_network && (is_same_ipv4 || is_same_ipv6)
        })
    })
}

fn without_networks(mut record: ContainerRecord) -> ContainerRecord {
    record.config.get_or_insert_default().networks.clear();
    record
}
