//! Readmits a worker whose certificate has expired, or was issued by a clock that was far ahead.
//!
//! A new certificate needs both an admin's recent permission and the key of the node's last session.
//! The leader records that key from the TLS handshake, so no claim of a client raises an alert, and
//! neither an earlier key nor the key of a removed node is of any use.

use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{abs_diff, system_time};
use shoal_proto::v1::ReclaimNodeResponse;

use super::ReclaimError;
use crate::clock_random::Context;
use crate::rules::lockout::lockout;
use crate::store::{Changes, Node, Observation, Store};

/// How long an admin's permission lasts.
const READMISSION_PERIOD: Duration = Duration::from_secs(600);

/// Records an admin's permission for a node with a [`lockout`] to replace its certificate.
pub(super) fn readmit(
    store: &Store,
    node: &Node,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<ReclaimNodeResponse, ReclaimError> {
    let name = node.spec.name.clone();
    if store.is_isolated_from(node.id) {
        return Err(ReclaimError::Isolated(name));
    }

    let mut status = node.status.clone();
    status.certificate.get_or_insert_default().readmitted_at = Some(context.stamp());
    changes.observe(node.id, Observation::Status(Box::new(status)));
    Ok(ReclaimNodeResponse { name, readmitted: true, ..ReclaimNodeResponse::default() })
}

/// Returns the Base64 public key whose holder may now get a certificate for `node`, if there is one.
#[must_use]
pub fn readmitted_key(node: &Node, now: SystemTime) -> Option<&str> {
    lockout(node, now)?;

    let certificate = node.status.certificate.as_ref()?;
    let readmitted_at = system_time(certificate.readmitted_at.as_ref()?);
    // A permission from a clock that was ahead must not last longer.
    (abs_diff(now, readmitted_at) < READMISSION_PERIOD).then_some(certificate.public_key.as_str())
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use shoal_proto::PROTOCOL_VERSION;
    use shoal_proto::api::time::timestamp;
    use shoal_proto::v1::{ClusterState, NodeRole, NodeState, SessionCertificate};

    use super::*;
    use crate::node::reclaim;
    use crate::rules::lockout::Lockout;
    use crate::store::{self, Meta};
    use crate::testing::{Cluster, node};

    const DAY: Duration = Duration::from_secs(86_400);

    /// Returns a worker that is down, with a certificate that is valid for a day from `start`.
    fn absent_worker(start: SystemTime) -> Node {
        let mut worker = node(1);
        worker.status.set_state(NodeState::Down);
        worker.status.certificate = Some(SessionCertificate {
            not_before: Some(timestamp(start)),
            not_after: Some(timestamp(start + DAY)),
            public_key: "key".to_owned(),
            readmitted_at: None,
        });
        worker
    }

    #[test]
    fn only_a_down_worker_with_an_invalid_certificate_is_locked_out() {
        let start = SystemTime::UNIX_EPOCH + DAY * 100;
        let worker = absent_worker(start);
        assert_eq!(lockout(&worker, start - DAY), Some(Lockout::NotYetValid));
        assert_eq!(lockout(&worker, start), None);
        assert_eq!(lockout(&worker, start + DAY), Some(Lockout::Expired));

        let exceptions: [fn(&mut Node); 4] = [
            |node| node.status.set_state(NodeState::Ready),
            |node| node.status.certificate = None,
            |node| node.spec.set_role(NodeRole::Manager),
            |node| node.raft_id = Some(NonZeroU64::MIN),
        ];
        for change in exceptions {
            let mut other = worker.clone();
            change(&mut other);
            assert_eq!(lockout(&other, start + DAY), None, "{other:?}");
        }
    }

    #[test]
    fn key_counts_only_shortly_after_an_admin_has_reclaimed_the_node() {
        let mut cluster = Cluster::default();
        let state = ClusterState { protocol: PROTOCOL_VERSION, ..ClusterState::default() };
        cluster.put(store::Cluster { meta: Meta::default(), state });
        let worker = absent_worker(cluster.now);
        cluster.put(worker.clone());
        cluster.now += DAY * 100;
        assert_eq!(readmitted_key(&worker, cluster.now), None);

        let mut still_ready = worker.clone();
        still_ready.status.set_state(NodeState::Ready);
        let early = cluster
            .commit(|store, context, changes| reclaim(store, &still_ready, "", context, changes));
        assert!(matches!(early, Err(ReclaimError::NotDownYet(_, Lockout::Expired))), "{early:?}");

        let response =
            cluster.commit(|store, context, changes| reclaim(store, &worker, "", context, changes));
        assert!(response.unwrap().readmitted);

        let worker = cluster.store.node(worker.id).unwrap();
        assert_eq!(readmitted_key(worker, cluster.now), Some("key"));
        assert_eq!(readmitted_key(worker, cluster.now + READMISSION_PERIOD * 2), None);
        assert_eq!(readmitted_key(worker, cluster.now - DAY), None);
    }
}
