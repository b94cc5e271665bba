//! Attaches clients to a container that another request starts, so that they miss no output.

use std::sync::Arc;

use shoal_runtime::RuntimeError;
use tokio::sync::oneshot;

use super::start::Console;
use super::{StandaloneContainer, StandaloneContainers, lock};

/// A client that waits for the next start.
pub(super) struct PendingAttach {
    stdin: bool,
    console: oneshot::Sender<Console>,
}

impl StandaloneContainers {
    /// Registers a client immediately, and returns a future for its console. The future yields
    /// `None` if the start fails or the container is removed.
    pub(crate) fn attach_at_start(
        &self,
        container: &Arc<StandaloneContainer>,
        stdin: bool,
    ) -> impl Future<Output = Option<Console>> + Send + use<> {
        let (console, mut attached) = oneshot::channel();
        let mut pending = lock(&container.pending_attaches);
        pending.retain(|client| !client.console.is_closed());
        pending.push(PendingAttach { stdin, console });
        let (this, exit, container) = (self.clone(), container.next_exit(), Arc::clone(container));
        async move {
            let is_settled =
                || this.require_running(&container).is_ok() || this.is_removed(&container);
            tokio::select! {
                console = &mut attached => return console.ok(),
                _ = exit => {}
                _ = container.wait_until(|_| is_settled()) => {}
            }
            match attached.try_recv() {
                Ok(console) => Some(console),
                // The client may have registered too late for a start that was in progress.
                Err(_) => this.node().runtime.attach(&container.id, stdin).await.ok(),
            }
        }
    }

    /// Attaches the registered clients to a container whose command has not started yet.
    pub(super) async fn attach_pending(
        &self,
        container: &StandaloneContainer,
    ) -> Result<(), RuntimeError> {
        let pending = std::mem::take(&mut *lock(&container.pending_attaches));
        for PendingAttach { stdin, console } in pending {
            if !console.is_closed() {
                let attached = self.node().runtime.attach_lossless(&container.id, stdin).await?;
                // The client may just have disconnected.
                let _ = console.send(attached);
            }
        }
        Ok(())
    }
}
