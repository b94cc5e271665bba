//! Carries the control loop's traffic watches to the nodes, and their reports back. Neither passes
//! through Raft.

use std::time::Duration;

use shoal_core::rules::edge;
use shoal_core::rules::traffic::Reports;
use shoal_core::store::Store;
use shoal_lock::Mutex;
use shoal_proto::NodeId;
use shoal_proto::v1::{TrafficReport, TrafficWatch};
use tokio::sync::watch;

/// The state that the sessions share with the control loop.
#[derive(Default)]
pub(crate) struct TrafficRelay {
    reports: Mutex<Reports>,
    /// Holds only the latest list, so that nothing is queued for a node that does not read.
    request: watch::Sender<TrafficWatch>,
}

impl TrafficRelay {
    /// Calls `access` with the reports, and tells the sessions if it has changed what is watched.
    pub(crate) fn with_reports(&self, access: &mut dyn FnMut(&mut Reports)) {
        let mut reports = self.reports.lock();
        access(&mut reports);

        let request = reports.request();
        let has_changed = *self.request.borrow() != request;
        if has_changed {
            self.request.send_replace(request);
        }
    }

    /// Returns the watches to send in a new session, which begins with none.
    pub(super) fn subscribe(&self) -> watch::Receiver<TrafficWatch> {
        let mut receiver = self.request.subscribe();
        let has_watches = !receiver.borrow().trials.is_empty();
        if has_watches {
            receiver.mark_changed();
        }
        receiver
    }

    /// Records a report of `node`. Only edge nodes run the ingress, so no other node can hold or fail
    /// an update.
    pub(super) fn record(
        &self,
        store: &Store,
        node: NodeId,
        report: &TrafficReport,
        uptime: Duration,
    ) {
        if store.node(node).is_some_and(|node| edge::includes(store, node)) {
            self.reports.lock().record(node, report, uptime);
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_core::rules::traffic::Subject;
    use shoal_proto::ServiceId;

    use super::*;

    #[test]
    fn sessions_learn_of_existing_watches_and_of_each_change_once() {
        let relay = TrafficRelay::default();
        let watch = |trial| {
            let subject = Subject { spec_version: 2, trial, ..Subject::default() };
            relay.with_reports(&mut |reports| {
                reports.watch([(ServiceId::from_bits(1), subject.clone())]);
            });
        };
        assert!(!relay.subscribe().has_changed().unwrap());

        watch(0);
        let mut session = relay.subscribe();
        assert!(session.has_changed().unwrap());
        session.mark_unchanged();

        watch(0);
        assert!(!session.has_changed().unwrap());
        watch(7);
        assert!(session.has_changed().unwrap());
        assert_eq!(session.borrow().trials.values().collect::<Vec<_>>(), [&7]);
    }
}
