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
        let Some(summary) = edge::summary(store) else { return };
        let is_in_use = || store.services().any(|one| one.is_published() && !one.is_stopped());
        let (text, step) = match edge::unserved(store, edge::nodes(store)).first() {
            Some(port) => (
                format!("has no edge node that can serve {port}"),
                "Free the port on the edge nodes. `ctl service ps` and `ctl ingress ls` show why \
                 it fails.",
            ),
            None if summary.ready == 0 && is_in_use() => (
                "has no ready edge node to serve its published ports and routes".to_owned(),
                "Start an edge node; `ctl node ls` marks them. Or select other nodes with `ctl \
                 cluster update --edge-nodes`, and point your DNS records to them.",
            ),
            None => return,
        };
        let sender = Sender::from_store(store);
        self.report(EdgeDown, subject("cluster", &sender.id, &sender.name), &text, step);
    }
}
