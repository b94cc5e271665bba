//! Decides whether a worker's certificate keeps it from reconnecting.

use std::time::SystemTime;

use shoal_proto::api::time::system_time;
use shoal_proto::v1::{NodeRole, NodeState};

use crate::store::Node;

/// Why the managers reject a worker's certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Lockout {
    /// The node was away for too long to renew it.
    #[error("its certificate has expired")]
    Expired,
    /// A manager issued it while its clock was ahead.
    #[error("its certificate is not valid yet")]
    NotYetValid,
}

/// Returns why a worker that is down cannot reconnect, if its certificate is the cause.
#[must_use]
pub fn lockout(node: &Node, now: SystemTime) -> Option<Lockout> {
    invalid_certificate(node, now).filter(|_| node.status.state() == NodeState::Down)
}

/// Returns why the certificate of a worker's last session is not valid. Managers issue their own
/// certificates, so they are never locked out.
pub(crate) fn invalid_certificate(node: &Node, now: SystemTime) -> Option<Lockout> {
    let is_worker = node.spec.role() == NodeRole::Worker && node.raft_id.is_none();
    if !is_worker {
        return None;
    }

    let certificate = node.status.certificate.as_ref()?;
    if system_time(certificate.not_after.as_ref()?) <= now {
        return Some(Lockout::Expired);
    }
    (now < system_time(certificate.not_before.as_ref()?)).then_some(Lockout::NotYetValid)
}
