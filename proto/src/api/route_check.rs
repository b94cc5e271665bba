//! The probe with which a route check recognizes the cluster's own ingress proxies.

use crate::stable_hash;

/// Start of a probe's path, which ends with a nonce. CDNs and login gateways usually pass ACME
/// challenges on, and no ACME token contains a dot.
pub const PROBE_PREFIX: &str = "/.well-known/acme-challenge/shoal-check.";

/// Returns the body with which the node with this ID answers a probe. It does not reveal the ID.
#[must_use]
pub fn probe_answer(node_id: &str, nonce: &str) -> String {
    format!("{:016x}\n", stable_hash(format!("{node_id} {nonce}")))
}
