//! gRPC handlers for this node's containers, images, volumes and builds, and for unlocking.
//!
//! Handlers translate between API messages and `engine` calls. They must not depend on `server`.

pub(super) mod builds;
pub(super) mod containers;
pub(super) mod disk_usage;
pub(super) mod images;
pub(super) mod unlock;
pub(super) mod volumes;

use tonic::transport::server::UdsConnectInfo;

use crate::engine::Caller;

/// Returns the handle that reports when the client of `request` disconnects.
fn caller_of<T>(request: &tonic::Request<T>) -> Caller {
    request.extensions().get().cloned().unwrap_or_default()
}

/// The process that has sent a request, where that is one of this host's.
fn process_of<T>(request: &tonic::Request<T>) -> Option<i32> {
    let peer = request.extensions().get::<UdsConnectInfo>()?.peer_cred?;
    peer.pid().filter(|pid| *pid > 0)
}
