//! Implements `--volumes-from` and `--link`.

use clap::Args;
use shoal_docker::mount;
use shoal_proto::v1::containers_client::ContainersClient;
use shoal_proto::v1::{ContainerSpec, InspectContainerRequest};
use shoal_rpc::client::Transport;
use tonic::metadata::MetadataValue;
use tonic::{Request, Status};

use super::inspect_container;

/// Flags that refer to other containers by name or ID.
#[derive(Debug, Clone, Args)]
pub(super) struct ContainerRefs {
    /// Mount volumes from another container on this node (CONTAINER[:ro])
    #[arg(long, value_name = "CONTAINER")]
    volumes_from: Vec<String>,
    /// Add an alias for another container (CONTAINER[:ALIAS]). Names on a shared network resolve
    /// without a link
    #[arg(long, value_name = "CONTAINER")]
    link: Vec<String>,
}

impl ContainerRefs {
    pub(super) fn is_empty(&self) -> bool {
        self.volumes_from.is_empty() && self.link.is_empty()
    }

    /// Adds the inherited mounts and the links to `spec`.
    ///
    /// # Errors
    ///
    /// Returns an error if a container does not exist or a mode is invalid.
    pub(super) async fn apply(
        &self,
        client: &mut ContainersClient<Transport>,
        spec: &mut ContainerSpec,
    ) -> Result<(), Status> {
        for text in &self.volumes_from {
            let (name, read_only) = mount::volumes_from(text)
                .map_err(|error| Status::invalid_argument(error.to_string()))?;
            inherit_mounts(client, spec, name, read_only).await?;
        }
        for text in &self.link {
            let (name, alias) = text.split_once(':').unwrap_or((text, text));
            let found = inspect_container(client, name).await?.summary.unwrap_or_default();
            spec.links.push(format!("{alias}={}", found.name));
        }
        Ok(())
    }
}

/// Adds the mounts of container `name` to `spec`, skipping targets that are already in use.
///
/// # Errors
///
/// Returns an error if there is no such container on this node.
pub(super) async fn inherit_mounts(
    client: &mut ContainersClient<Transport>,
    spec: &mut ContainerSpec,
    name: &str,
    read_only: bool,
) -> Result<(), Status> {
    let mut request =
        Request::new(InspectContainerRequest { container: name.to_owned(), sizes: false });
    request.metadata_mut().insert("shoal-only-here", MetadataValue::from_static("yes"));
    let mounts = client.inspect_container(request).await?.into_inner().mounts;
    mount::inherit(&mut spec.mounts, mounts, read_only);
    Ok(())
}
