//! Addresses of build steps. A lease exists only in memory, so after a crash the managers release
//! its address like that of a removed container.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use shoal_proto::spec::label::STACK_LABEL;
use shoal_proto::v1::{
    ContainerConfig, ContainerNetwork, ContainerRecord, ContainerSpec, SetContainerNetworksRequest,
};

use super::{Attachment, StandaloneContainers, StandaloneError, lock};
use crate::container;

impl StandaloneContainers {
    /// Leases an address on a cluster network, or else on the node-local network. The container
    /// must not start before [`Self::require_network`] succeeds. Call [`Self::release_address`]
    /// even if this fails. The container resolves names like the tasks of `stack`, unless that is empty.
    pub(crate) async fn lease_address(
        &self,
        id: &str,
        network: Option<&str>,
        stack: &str,
    ) -> Result<Vec<Attachment>, StandaloneError> {
        let join = |name: &str| ContainerNetwork {
            network: name.to_owned(),
            ..ContainerNetwork::default()
        };
        let labels = [(STACK_LABEL.to_owned(), stack.to_owned())].into();
        let config = ContainerConfig {
            spec: Some(ContainerSpec { labels, ..ContainerSpec::default() }),
            name: format!("build-{}", container::short_id(id)),
            networks: network.map(join).into_iter().collect(),
            ..ContainerConfig::default()
        };
        let mut record = ContainerRecord {
            id: id.to_owned(),
            config: Some(config),
            attached: true,
            ..ContainerRecord::default()
        };

        let Some(name) = network else {
            self.lease_local_address(&mut record)?;
            return Ok(self.leased_attachments(&record));
        };
        // Register first, or the manager sync could release the new address as abandoned.
        lock(&self.shared.leased).insert(id.to_owned(), record.clone());
        record.networks = self.allocate_attachments(&record).await?;
        lock(&self.shared.leased).insert(id.to_owned(), record.clone());

        for allocated in &record.networks {
            self.wait_for_network(&allocated.network_id, name).await?;
        }
        self.wait_for_ipv6(&record).await?;
        Ok(self.leased_attachments(&record))
    }

    fn lease_local_address(&self, record: &mut ContainerRecord) -> Result<(), StandaloneError> {
        let list = lock(&self.shared.list);
        let mut leased = lock(&self.shared.leased);
        let own =
            list.values().filter_map(|container| lock(&container.record).address.parse().ok());
        let used: BTreeSet<Ipv4Addr> =
            own.chain(leased.values().filter_map(|lease| lease.address.parse().ok())).collect();
        let fabric = &self.node().fabric;
        let address = fabric.free_address(&used, true).ok_or_else(|| {
            let subnet = fabric.network().subnet;
            StandaloneError::Failed(format!(
                "no free addresses in the default bridge network {subnet}"
            ))
        })?;
        record.address = address.to_string();
        leased.insert(record.id.clone(), record.clone());
        Ok(())
    }

    pub(super) fn leased_attachments(&self, record: &ContainerRecord) -> Vec<Attachment> {
        self.current_attachments(record).into_iter().filter_map(|(_, entry)| entry).collect()
    }

    /// Releases a container's leased address, if it has one.
    pub(crate) async fn release_address(&self, id: &str) {
        let Some(record) = lock(&self.shared.leased).remove(id) else { return };
        self.apply_network().await;
        if !record.config().networks.is_empty() {
            let removal = SetContainerNetworksRequest {
                container_id: record.id,
                ..SetContainerNetworksRequest::default()
            };
            if self.node().leader_client.set_container_networks(&removal).await.is_err() {
                self.shared.sync_needed.notify_one();
            }
        }
    }
}
