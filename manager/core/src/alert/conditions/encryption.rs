//! The alert for an upgraded cluster that cannot turn encryption on.

use shoal_proto::advice;
use shoal_proto::v1::AlertCondition::TrafficUnencrypted;
use shoal_proto::v1::RemedyKind;

use super::{Scan, subject};
use crate::alert::sender::Sender;
use crate::rules::encryption;

impl Scan<'_> {
    /// Reports plaintext traffic that no admin has chosen, once an attempt to end it has failed.
    pub(super) fn encryption(&mut self) {
        let store = self.store;
        if !encryption::is_overdue(store) {
            return;
        }
        let setting = encryption::setting(store);
        let Some(failure) = setting.failures.first() else { return };

        let text = format!(
            "does not encrypt the traffic between nodes: {}: {}",
            failure.node, failure.reason
        );
        let step = advice!(
            "Correct the cause on the node; `{nodes}` lists them. The leader retries by itself, and \
             `ctl cluster update --encryption on` does so at once. To keep plaintext, use \
             `--encryption off`.",
            nodes = RemedyKind::Nodes.of("")
        );
        let sender = Sender::from_store(store);
        self.report(TrafficUnencrypted, subject("cluster", &sender.id, &sender.name), &text, step);
    }
}
