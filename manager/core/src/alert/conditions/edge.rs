//! The alerts for a cluster without a working edge node or floating address.

use shoal_proto::advice;
use shoal_proto::v1::AlertCondition::{AddressDown, EdgeDown};
use shoal_proto::v1::RemedyKind;

use super::{Scan, subject};
use crate::alert::sender::Sender;
use crate::ingress::floating_address;
use crate::rules::edge;

impl Scan<'_> {
    /// Reports the floating addresses that do not work. A drill is not meant to have any.
    pub(super) fn floating_addresses(&mut self) {
        let store = self.store;
        let statuses = floating_address::statuses(store);
        for status in statuses.iter().filter(|status| !status.active && !store.is_paused()) {
            let reason =
                if status.error.is_empty() { "its move has not finished" } else { &status.error };
            let step = advice!(
                "Correct the cause. `{inspect}` shows the holder and the standby nodes.",
                inspect = RemedyKind::Ingress.with_command("", "ctl ingress inspect")
            );
            let text = format!("is not active: {reason}");
            self.report(
                AddressDown,
                subject("address", &status.address, &status.address),
                &text,
                step,
            );
        }
    }

    /// Reports that clients cannot reach the cluster. A drain or a planned shutdown is no excuse,
    /// because no other node takes over.
    pub(super) fn edge_nodes(&mut self) {
        let store = self.store;
        let Some(summary) = edge::summary(store) else { return };
        let is_in_use = || {
            store.dashboard_domain().is_some()
                || store.services().any(|service| service.is_published() && !service.is_stopped())
        };

        let (text, step) = match edge::unserved(store, edge::nodes(store)).first() {
            Some(port) => (
                format!("has no edge node that can serve {port}"),
                advice!(
                    "Free the port on the edge nodes. `{tasks}` and `{routes}` show why it fails.",
                    tasks = RemedyKind::ServiceTasks.of(""),
                    routes = RemedyKind::Ingress.of("")
                ),
            ),
            None if summary.ready == 0 && is_in_use() => (
                "has no ready edge node to serve its published ports and routes".to_owned(),
                advice!(
                    "Start an edge node; `{nodes}` marks them. Or select other nodes with `ctl \
                     cluster update --edge-nodes`, and point your DNS records to them.",
                    nodes = RemedyKind::Nodes.of("")
                ),
            ),
            None => return,
        };

        let sender = Sender::from_store(store);
        self.report(EdgeDown, subject("cluster", &sender.id, &sender.name), &text, step);
    }
}
