//! Applies the dashboard's allow list to the domain and the API port.
//!
//! Only the address of the connection counts, never a header. Git webhooks are exempt: they come from
//! the changing addresses of a Git host, are signed, and can only trigger a poll.

use std::net::IpAddr;

use http::header::CONTENT_TYPE;
use http::{Request, Response, StatusCode};
use shoal_core::ingress::dashboard::allow;
use tonic::Status;
use tonic::body::Body;

use super::admission::Ticket;
use super::webhook;
use crate::cluster::role::RoleHandle;

/// Returns the response to a request whose client is not admitted. A node without a running manager
/// has no list, and no API either.
pub(super) fn refusal(
    role: &RoleHandle,
    request: &Request<Body>,
    ticket: &Ticket,
) -> Option<Response<Body>> {
    let client = ticket.peer().to_canonical();
    let is_webhook = request.uri().path().starts_with(webhook::PATH_PREFIX);
    if is_webhook || allow::admits(&role.running()?.store(), client) {
        return None;
    }
    // Count the request, so that a flood loses its connection.
    drop(ticket.begin_request());

    let message = format!(
        "permission denied: the address {client} is not on the allow list; an admin can add it \
         with \"ctl dashboard publish --allow\""
    );
    let content_type = request.headers().get(CONTENT_TYPE);
    if content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc")) {
        return Some(Status::permission_denied(message).into_http());
    }
    let mut response = Response::new(Body::new(format!("{message}\n")));
    *response.status_mut() = StatusCode::FORBIDDEN;
    Some(response)
}

/// Waits until a change of the list removes `client`, whose open streams must then end.
pub(super) async fn removal(role: &RoleHandle, client: IpAddr) {
    let mut was_admitted = false;
    while let Some(manager) = role.running() {
        let store = manager.store();
        let is_admitted = allow::admits(&store, client);
        if was_admitted && !is_admitted {
            return;
        }
        was_admitted = is_admitted;

        let ranges = allow::ranges(&store).to_vec();
        drop(store);
        let raft = manager.raft();
        drop(manager);
        if !raft.store_until(|store| allow::ranges(store) != ranges).await {
            break;
        }
    }
    std::future::pending().await
}
