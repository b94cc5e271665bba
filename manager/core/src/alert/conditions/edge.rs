//! The alert for a cluster without a working edge node.

use shoal_proto::v1::AlertCondition::EdgeDown;

use super::{Scan, subject};
use crate::alert::sender::Sender;
use crate::edge;

impl Scan<'_> {
    /// Reports that clients cannot reach the cluster. A drain or a planned shutdown is no excuse,
    /// because no other node takes over.
    pub(super) fn edge_nodes(&mut self) {
        let store = self.store;
        if edge::summary(store).is_none_or(|edge| edge.ready > 0)
            || !store.services().any(|service| service.is_published() && !service.is_stopped())
        {
            return;
        }
        let sender = Sender::from_store(store);
        let text = "has no ready edge node to serve its published ports and routes";
        let step = "Start an edge node; `ctl node ls` marks them. Or select other nodes with `ctl \
                    cluster update --edge-nodes`, and point your DNS records to them.";
        self.report(EdgeDown, subject("cluster", &sender.id, &sender.name), text, step);
    }
}
