//! Containers that last as long as the call that has created them: those of one-off commands, and
//! debug containers. A restarted agent removes those that it finds.

use std::sync::Arc;

use shoal_image::{Image, RegistryCredentials};
use shoal_proto::spec::size;
use shoal_proto::v1::{ContainerConfig, ContainerRecord, RunHeader};
use tokio::sync::oneshot;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::create::ClusterInputs;
use super::start::{Console, StartFailed};
use super::{StandaloneContainer, StandaloneContainers, StandaloneError};
use crate::Caller;
use crate::container::image_mounts;

/// Returns whether the container of `record` ends with the call that has created it.
pub(super) fn is_temporary(record: &ContainerRecord) -> bool {
    record.is_one_off || !record.debug_target.is_empty()
}

/// A client's use of a temporary container. Dropping it removes the container.
pub(crate) struct TemporaryContainer {
    standalone: StandaloneContainers,
    container: Arc<StandaloneContainer>,
    _removal: DropGuard,
}

impl TemporaryContainer {
    /// Starts the command and attaches to it.
    pub(crate) async fn start(&self) -> Result<Console, StartFailed> {
        let standalone = self.standalone.clone();
        let container = self.container.clone();
        let stdin = container.record().config().spec().open_stdin;

        // A disconnect must not interrupt the start halfway.
        let start = async move { standalone.start(&container, Some(stdin)).await };
        let console = shoal_spawn::task(start).await.map_err(|error| error.to_string())??;
        console
            .ok_or_else(|| "another client has started the temporary container".to_owned().into())
    }

    /// Returns the host PID of the command, or 0 if it is not running.
    pub(crate) fn pid(&self) -> u32 {
        self.container.state().pid
    }

    /// Waits until the container, whose command has exited, is removed.
    pub(crate) async fn finish(self) {
        self.standalone.wait_finalized(&self.container).await;
    }
}

impl StandaloneContainers {
    /// Creates the container of a one-off command, pulling its image if necessary.
    ///
    /// # Errors
    ///
    /// Fails if the configuration is invalid, or the image cannot be pulled or is beyond the header's
    /// limits.
    pub(crate) async fn create_one_off(
        &self,
        header: RunHeader,
        caller: &Caller,
    ) -> Result<TemporaryContainer, StandaloneError> {
        let origin = header.image_origin();
        let RunHeader { config, payloads, image_limits, .. } = header;
        let config = ContainerConfig { auto_remove: true, ..config.unwrap_or_default() };
        if let Some(oversize) = size::of_container(config.spec(), &[]).first() {
            return Err(StandaloneError::Invalid(oversize.to_string()));
        }

        let name = &config.spec().image;
        let credentials =
            image_mounts::limited(self.node().registry_auth(None), &image_limits, name);
        let image = self.pull_for_call(name, &credentials.for_origin(origin), caller).await?;

        let inputs =
            ClusterInputs { payloads, image_limits, is_one_off: true, ..Default::default() };
        self.create_temporary(config, image, inputs).await
    }

    /// Resolves or pulls the image `name`, unless `caller` disconnects first.
    pub(super) async fn pull_for_call(
        &self,
        name: &str,
        credentials: &RegistryCredentials,
        caller: &Caller,
    ) -> Result<Image, StandaloneError> {
        let pulled = tokio::select! {
            pulled = image_mounts::resolve_or_pull(self.node(), name, credentials) => pulled,
            () = caller.disconnected() => Err(anyhow::anyhow!("the client disconnected")),
        };
        pulled.map_err(|error| StandaloneError::Failed(error.to_string()))
    }

    /// Creates a container that is removed when the result is dropped.
    pub(super) async fn create_temporary(
        &self,
        config: ContainerConfig,
        image: Image,
        inputs: ClusterInputs,
    ) -> Result<TemporaryContainer, StandaloneError> {
        // A task of its own creates and removes the container, wherever this call is dropped.
        let session_end = CancellationToken::new();
        let removal = session_end.clone().drop_guard();
        let (on_created, created) = oneshot::channel();
        let this = self.clone();
        shoal_spawn::task(async move {
            let outcome = this.create_from_image(config, image, inputs).await;
            let container = outcome.as_ref().ok().cloned();
            // If the call has been dropped, the session has ended too.
            let _ = on_created.send(outcome);
            if let Some(container) = container {
                session_end.cancelled().await;
                this.remove_temporary(&container).await;
            }
        });

        let stopping = |_| StandaloneError::Failed("the agent is stopping".to_owned());
        let container = created.await.map_err(stopping)??;
        Ok(TemporaryContainer { standalone: self.clone(), container, _removal: removal })
    }

    async fn remove_temporary(&self, container: &Arc<StandaloneContainer>) {
        let force = true;
        let with_volumes = true;
        if let Err(error) = self.remove(container, force, with_volumes).await {
            tracing::warn!(container.id = container.id, %error, "cannot remove the temporary container");
        }
    }
}
