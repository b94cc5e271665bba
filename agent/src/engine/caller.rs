//! Lets an operation detect that its client has disconnected.

use tokio_util::sync::CancellationToken;

/// Handle for detecting that a request's client has disconnected.
#[derive(Debug, Clone, Default)]
pub(crate) struct Caller {
    gone: CancellationToken,
}

impl Caller {
    /// Creates a caller that counts as disconnected once `gone` is cancelled.
    pub(crate) fn new(gone: CancellationToken) -> Self {
        Self { gone }
    }

    /// Waits until the client disconnects. Never returns otherwise.
    pub(crate) async fn gone(&self) {
        self.gone.cancelled().await;
    }

    /// Returns whether the client has disconnected. Check this at the end of a request stream,
    /// because a disconnect can look like a normal end.
    pub(crate) fn is_gone(&self) -> bool {
        self.gone.is_cancelled()
    }
}
