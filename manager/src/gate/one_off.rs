//! Sends a deployer's one-off command to the node that the cluster chooses for it.

use http::HeaderValue;
use http::request::Parts;
use shoal_core::access::{Denied, Policy};
use shoal_rpc::auth::User;
use shoal_rpc::client::TARGET_NODE_KEY;
use tonic::Status;

use super::request_status;
use crate::api::error::denied_status;

/// Authorizes the first `message` of a call of `RunContainer`, completes it, and names its node in
/// `head`.
pub(super) fn confine(
    policy: &Policy<'_>,
    user: &User,
    head: &mut Parts,
    message: &mut Vec<u8>,
) -> Result<(), Status> {
    let node = policy.authorize_one_off(message).map_err(|error| request_status(error, user))?;
    let id = HeaderValue::try_from(node.to_string());
    let id = id.map_err(|error| Status::internal(error.to_string()))?;

    let named = head.headers.insert(TARGET_NODE_KEY, id);
    if named.is_some_and(|name| !name.is_empty()) {
        let subject = "choosing the node of a one-off command".to_owned();
        return Err(denied_status(Denied::Admin { subject }, user));
    }
    Ok(())
}
