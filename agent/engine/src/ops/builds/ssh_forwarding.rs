//! Carries the requests of build steps to the client's SSH agents over the `Build` stream.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_image::build::SshRequest;
use shoal_lock::Mutex;
use shoal_proto::v1::build_progress::Progress;
use shoal_proto::v1::{BuildProgress, SshAgentData};
use tokio::sync::oneshot;

type Waiters = BTreeMap<u64, oneshot::Sender<SshAgentData>>;

/// The requests that await the client's response, by connection. Clones share state.
#[derive(Clone, Default)]
pub(super) struct PendingRequests(Arc<Mutex<Waiters>>);

impl PendingRequests {
    /// Registers a request and returns the message for the client.
    pub(super) fn register(&self, request: SshRequest) -> BuildProgress {
        let mut waiters = self.0.lock();
        waiters.insert(request.message.connection, request.response);
        waiters.retain(|_, waiter| !waiter.is_closed());
        BuildProgress { progress: Some(Progress::Ssh(request.message)) }
    }

    /// Delivers a response from the client.
    pub(super) fn complete(&self, response: SshAgentData) {
        if let Some(waiter) = self.0.lock().remove(&response.connection) {
            // The step may have exited.
            let _ = waiter.send(response);
        }
    }
}
