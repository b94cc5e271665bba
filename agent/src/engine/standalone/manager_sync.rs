//! Syncs the names, running state and removal of standalone containers to the managers.

use std::time::Duration;

use shoal_proto::v1::{NetworkAttachment, NetworkAttachmentSpec, PlaceContainerRequest};

use super::attachment::request;
use super::{Singles, lock};

/// Delay before retrying a failed update.
const RETRY: Duration = Duration::from_secs(1);

impl Singles {
    /// Keeps the managers' view of this node's containers up to date. Never returns.
    pub(crate) async fn keep_told(self) {
        let mut cluster = self.node().cluster.subscribe();
        loop {
            cluster.mark_unchanged();
            let changed = self.shared.placing.notified();
            let all_told = self.tell().await;
            tokio::select! {
                _ = cluster.changed() => {}
                () = changed => {}
                () = tokio::time::sleep(RETRY), if !all_told => {}
            }
        }
    }

    /// Sends all pending updates and returns whether they succeeded.
    async fn tell(&self) -> bool {
        let known = self.node().cluster.borrow().containers.clone();
        let mut all_told = true;
        for single in self.all() {
            let record = single.record();
            // Containers unknown to the managers are reported when they start.
            let Some(told) = known.get(&single.id) else { continue };
            let mut wanted = request(&record, record.attached);
            if told.running == wanted.running && told.names == wanted.names {
                continue;
            }
            // Keep the current attachments, because a configured network may have been removed with
            // its stack.
            wanted.networks = told.networks.iter().map(same_place).collect();
            // Skip containers with an operation in progress.
            let Ok(_busy) = single.busy.try_lock() else {
                all_told = false;
                continue;
            };
            all_told &= self.node().uplink.place(&wanted).await.is_ok();
        }
        let is_here = |id: &String| lock(&self.shared.list).contains_key(id);
        for id in known.into_keys() {
            if is_here(&id) || lock(&self.shared.being_made).contains(&id) {
                continue;
            }
            let gone =
                PlaceContainerRequest { container_id: id, ..PlaceContainerRequest::default() };
            all_told &= self.node().uplink.place(&gone).await.is_ok();
        }
        all_told
    }
}

fn same_place(held: &NetworkAttachment) -> NetworkAttachmentSpec {
    NetworkAttachmentSpec {
        network_id: held.network_id.clone(),
        aliases: held.aliases.clone(),
        address: String::new(),
        address6: String::new(),
        interface: None,
    }
}
