//! Waits for a container's exit or removal.

use futures_util::{TryFutureExt as _, stream};
use shoal_proto::v1::{WaitContainerRequest, WaitContainerResponse};

use super::ContainerOps;
use crate::container::UNKNOWN_EXIT_CODE;
use crate::ops::{OpError, OpStream};
use crate::standalone::{StandaloneError, Target};

impl ContainerOps {
    /// Starts to wait immediately, before the returned stream is polled.
    pub(crate) fn wait_container(
        &self,
        request: WaitContainerRequest,
    ) -> Result<OpStream<WaitContainerResponse>, OpError> {
        let standalone = self.standalone.clone();
        let target = match self.target(&request.container) {
            Err(error @ OpError::Container(StandaloneError::Missing(_))) if request.resumed => {
                let code = standalone.exit_code_of_removed(&request.container).ok_or(error)?;
                return Ok(respond(async move { Ok(code) }));
            }
            target => target?,
        };

        let container = match target {
            Target::Standalone(container) => container,
            Target::Task(task) => {
                return Ok(respond(async move {
                    let node = standalone.node();
                    let exit = node.runtime.wait(&task.id).await;
                    match node.statuses.status(&task.id).and_then(|status| status.exit_code) {
                        Some(code) => Ok(code),
                        None => Ok(exit?.map_or(UNKNOWN_EXIT_CODE, |exit| exit.code)),
                    }
                }));
            }
        };

        let WaitContainerRequest { next, removed, .. } = request;
        let exit = container.next_exit();
        Ok(respond(async move {
            let accepts_past_exit = !next && !removed;
            let is_over =
                || standalone.is_removed(&container) || (accepts_past_exit && !container.is_up());
            let code = tokio::select! {
                biased;
                // As in Docker, an exit counts even if the restart policy restarts the container.
                code = exit, if !removed => code,
                _ = container.wait_until(|_| is_over()) => container.state().exit_code,
            };
            standalone.persist(&container).await;
            Ok(code)
        }))
    }
}

fn respond(
    exit: impl Future<Output = Result<i32, OpError>> + Send + 'static,
) -> OpStream<WaitContainerResponse> {
    Box::pin(stream::once(exit.map_ok(|exit_code| WaitContainerResponse { exit_code })))
}
