//! Carries the builder's requests for inputs to the client over the `Build` stream.

use std::sync::atomic::{AtomicU64, Ordering};

use shoal_image::Credentials;
use shoal_image::build::{
    BuildClient, BuildError, ClientResponse, RemoteContext, SshAgent, SshRequest,
};
use shoal_proto::v1::build_input_request::Input;
use shoal_proto::v1::build_progress::Progress;
use shoal_proto::v1::{
    BuildInput, BuildInputRequest, BuildProgress, BuildSecret, ContextSelection,
};
use tokio::sync::mpsc;

use super::uploads::PendingUploads;
use crate::node::registry_auth::credentials;

/// The client of a build with `on_demand`.
pub(super) struct StreamClient {
    progress: mpsc::Sender<BuildProgress>,
    uploads: PendingUploads,
    ssh: mpsc::Sender<SshRequest>,
    next: AtomicU64,
}

fn closed() -> BuildError {
    BuildError::Request("the client closed its stream while the build needed an input".to_owned())
}

impl StreamClient {
    pub(super) fn new(
        progress: mpsc::Sender<BuildProgress>,
        uploads: PendingUploads,
        ssh: mpsc::Sender<SshRequest>,
    ) -> Self {
        Self { progress, uploads, ssh, next: AtomicU64::new(0) }
    }

    /// Returns a request ID that is not a valid context name.
    fn next_id(&self) -> String {
        format!("request {}", self.next.fetch_add(1, Ordering::Relaxed))
    }

    /// Sends a request. The reader of the response must already be registered.
    async fn send(&self, id: String, input: Input) -> Result<(), BuildError> {
        if self.uploads.is_closed() {
            return Err(closed());
        }
        let progress = Some(Progress::Input(BuildInputRequest { id, input: Some(input) }));
        self.progress.send(BuildProgress { progress }).await.map_err(|_| BuildError::Stopped)
    }

    async fn ask(&self, input: Input) -> Result<BuildInput, BuildError> {
        let id = self.next_id();
        let response = self.uploads.input(&id);
        self.send(id, input).await?;
        response.await.map_err(|_| closed())
    }
}

impl BuildClient for StreamClient {
    fn secret(&self, id: String) -> ClientResponse<'_, Option<BuildSecret>> {
        Box::pin(async move { Ok(self.ask(Input::SecretId(id)).await?.secret) })
    }

    fn ssh_agent(&self, id: String) -> ClientResponse<'_, Option<SshAgent>> {
        Box::pin(async move {
            let response = self.ask(Input::SshId(id.clone())).await?;
            Ok(response.has_ssh_agent.then(|| SshAgent { id, requests: self.ssh.clone() }))
        })
    }

    fn credentials(&self, registry: String) -> ClientResponse<'_, Option<Credentials>> {
        Box::pin(async move {
            Ok(self.ask(Input::Registry(registry)).await?.registry_auth.map(credentials))
        })
    }

    fn context(
        &self,
        selection: ContextSelection,
        mirror: String,
    ) -> ClientResponse<'_, (String, RemoteContext)> {
        Box::pin(async move {
            let id = self.next_id();
            let directory = self.uploads.directory(&id, mirror);
            self.send(id.clone(), Input::Context(selection)).await?;
            Ok((id, directory))
        })
    }
}
