//! Lets an operation detect that its client has disconnected.

use tokio_util::sync::CancellationToken;

/// Handle for detecting that a request's client has disconnected.
#[derive(Debug, Clone, Default)]
pub struct Caller {
    disconnected: CancellationToken,
}

impl Caller {
    /// Creates a caller that counts as disconnected once `disconnected` is cancelled.
    pub fn new(disconnected: CancellationToken) -> Self {
        Self { disconnected }
    }

    /// Waits until the client disconnects. Never returns otherwise.
    pub async fn disconnected(&self) {
        self.disconnected.cancelled().await;
    }

    /// Returns whether the client has disconnected. Check this at the end of a request stream,
    /// because a disconnect can look like a normal end.
    pub(crate) fn is_disconnected(&self) -> bool {
        self.disconnected.is_cancelled()
    }
}
