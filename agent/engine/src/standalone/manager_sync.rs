//! Syncs the names, running state and removal of standalone containers to the managers.

use std::time::Duration;

use shoal_proto::v1::{NetworkAttachment, NetworkAttachmentSpec, SetContainerNetworksRequest};

use super::network_attachment::request;
use super::{StandaloneContainers, lock};

/// Delay before retrying a failed update.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl StandaloneContainers {
    /// Keeps the managers' view of this node's containers up to date. Never returns.
    pub(crate) async fn run_manager_sync(self) {
        let mut cluster = self.node().cluster.subscribe();
        loop {
            cluster.mark_unchanged();
            let changed = self.shared.sync_needed.notified();
            let all_synced = self.sync_managers().await;
            tokio::select! {
                _ = cluster.changed() => {}
                () = changed => {}
                () = tokio::time::sleep(RETRY_INTERVAL), if !all_synced => {}
            }
        }
    }

    /// Sends all pending updates and returns whether they succeeded.
    async fn sync_managers(&self) -> bool {
        let known = self.node().cluster.borrow().containers.clone();
        let mut all_synced = true;

        for container in self.all() {
            let record = container.record();
            // Containers unknown to the managers are reported when they start.
            let Some(reported) = known.get(&container.id) else { continue };
            let mut wanted = request(&record, record.attached);
            if reported.running == wanted.running && reported.names == wanted.names {
                continue;
            }

            // Skip containers with an operation in progress.
            let Ok(_busy) = container.busy.try_lock() else {
                all_synced = false;
                continue;
            };

            // The managers' view may predate a connect or disconnect, so send the recorded
            // attachments, except on networks that were removed with their stack.
            let mut held = container.record().networks;
            held.retain(|attachment| {
                self.node().cluster.borrow().networks.contains_key(&attachment.network_id)
            });
            wanted.networks = held.iter().map(attachment_spec).collect();
            all_synced &= self.node().leader_client.set_container_networks(&wanted).await.is_ok();
        }

        let is_here = |id: &String| {
            lock(&self.shared.list).contains_key(id)
                || lock(&self.shared.leased).contains_key(id)
                || lock(&self.shared.creating).contains(id)
        };
        for id in known.into_keys() {
            if is_here(&id) {
                continue;
            }
            let removal = SetContainerNetworksRequest {
                container_id: id,
                ..SetContainerNetworksRequest::default()
            };
            all_synced &= self.node().leader_client.set_container_networks(&removal).await.is_ok();
        }
        all_synced
    }
}

fn attachment_spec(attachment: &NetworkAttachment) -> NetworkAttachmentSpec {
    NetworkAttachmentSpec {
        network_id: attachment.network_id.clone(),
        aliases: attachment.aliases.clone(),
        address: String::new(),
        address6: String::new(),
        interface: None,
    }
}
