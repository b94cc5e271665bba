//! Lets an operation detect that its client has disconnected.

use tokio_util::sync::CancellationToken;

/// Who waits for an answer.
#[derive(Debug, Clone, Default)]
pub(crate) struct Caller {
    gone: CancellationToken,
}

impl Caller {
    /// Creates a caller that counts as disconnected once `gone` is cancelled.
    pub(crate) fn new(gone: CancellationToken) -> Self {
        Self { gone }
    }

    /// Waits until it has gone, and for ever when it stays.
    pub(crate) async fn gone(&self) {
        self.gone.cancelled().await;
    }

    /// Asked at the end of what it sends: a stream ends alike when its sender has no more and when that has gone.
    pub(crate) fn is_gone(&self) -> bool {
        self.gone.is_cancelled()
    }
}
