//! Looks up objects of any type by name.

use clap::ValueEnum;
use shoal_docker::inspect_json;
use shoal_docker::mapping::container::IdForm;
use shoal_proto::v1::{
    GetConfigRequest, GetNodeRequest, GetSecretRequest, GetServiceRequest, InspectContainerRequest,
    InspectImageRequest, ListTasksRequest, PayloadKind, PayloadSummary, Task, VolumeRequest,
};
use shoal_rpc::client::NO_SEARCH_KEY;
use tonic::{Code, Status};

use super::{FormatArgs, Inspected};
use crate::client::Client;
use crate::command::node;
use crate::command::volume::{locate, records};
use crate::ui::output;

/// The type of object to inspect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Kind {
    Container,
    Image,
    Network,
    Volume,
    Service,
    Task,
    Node,
    Secret,
    Config,
}

/// Tries each object type in order and returns the first match for `name`. The containers and
/// volumes of other nodes come last, because finding them queries every node.
///
/// # Errors
///
/// Returns an error if nothing matches or the lookup fails.
pub(super) async fn by_name(
    client: &mut Client,
    name: &str,
    sizes: bool,
    output_format: &FormatArgs,
) -> Result<Inspected, Status> {
    let mut first_error = None;
    let mut local = Client::new(client.transport().with_metadata(NO_SEARCH_KEY, "1"));
    for kind in Kind::value_variants() {
        // Leave a volume that is not on this node to the second loop.
        if *kind == Kind::Volume {
            let found = local.volumes.inspect_volume(VolumeRequest { name: name.to_owned() }).await;
            if found.is_err_and(|status| status.code() == Code::NotFound || name.contains('@')) {
                continue;
            }
        }

        match by_kind(&mut local, *kind, name, sizes).await {
            Err(status) if status.code() == Code::NotFound => {}
            // The name may not be a valid image reference.
            Err(_) if *kind == Kind::Image => {}
            // A worker can look up its containers and volumes, but not cluster objects.
            Err(status) if !matches!(kind, Kind::Container | Kind::Volume) => {
                first_error.get_or_insert(status);
            }
            Ok(found) if *kind == Kind::Container => {
                return Ok(container_or_task(client, name, found, output_format).await);
            }
            found => return found,
        }
    }

    for kind in [Kind::Container, Kind::Volume] {
        match by_kind(client, kind, name, sizes).await {
            Err(status) if status.code() == Code::NotFound => {}
            found => return found,
        }
    }
    Err(first_error.unwrap_or_else(|| Status::not_found(format!("no such object: {name}"))))
}

/// Chooses between a service container and its task, which share an ID. The full ID selects the
/// task, as in Docker, and other names select the container. A template that fits only one of them
/// overrides this.
async fn container_or_task(
    client: &mut Client,
    name: &str,
    container: Inspected,
    output_format: &FormatArgs,
) -> Inspected {
    let id = container.shown.get("Id").map(ToString::to_string).unwrap_or_default();
    // A container that has not started has no ID yet.
    let id = if id.is_empty() { name.to_owned() } else { id };
    if id != name && output_format.can_render(&container) {
        return container;
    }
    match by_kind(client, Kind::Task, &id, false).await {
        Ok(task) if output_format.can_render(&task) => task,
        _ => container,
    }
}

/// Looks up an object of the given type.
///
/// # Errors
///
/// Returns an error if there is no such object.
pub(super) async fn by_kind(
    client: &mut Client,
    kind: Kind,
    name: &str,
    sizes: bool,
) -> Result<Inspected, Status> {
    let not_found = || Status::not_found(format!("no such object: {name}"));
    let name = name.to_owned();

    Ok(match kind {
        Kind::Container => {
            let request = InspectContainerRequest { container: name, sizes };
            let container = client.containers.inspect_container(request).await?.into_inner();
            Inspected::new(inspect_json::container(&container, IdForm::Native), &container)
        }
        Kind::Image => {
            let request = InspectImageRequest { image: name };
            let image = client.images.inspect_image(request).await?.into_inner();
            Inspected::new(inspect_json::image(&image), &image)
        }
        Kind::Network => {
            let network = client.inspect_network(&name).await?;
            Inspected::new(inspect_json::network(&network), &network)
        }
        Kind::Volume => volume(client, &name).await?,
        Kind::Service => {
            let response = client.control.get_service(GetServiceRequest { service: name }).await?;
            let service = response.into_inner().service.ok_or_else(not_found)?;
            Inspected::new(inspect_json::service(&service), &service)
        }
        Kind::Task => {
            let tasks = client.list(ListTasksRequest::default()).await?;
            let is_match = |task: &Task| task.id.starts_with(&name);
            let task = tasks.into_iter().find(is_match).ok_or_else(not_found)?;
            Inspected::new(inspect_json::task(&task), &task)
        }
        Kind::Node => {
            let node = node::resolve_self(client, name).await?;
            let response = client.control.get_node(GetNodeRequest { node }).await?;
            let node = response.into_inner().node.ok_or_else(not_found)?;
            Inspected::new(inspect_json::node(&node), &node)
        }
        Kind::Secret => payload(client, PayloadKind::Secret, name).await?,
        Kind::Config => payload(client, PayloadKind::Config, name).await?,
    })
}

async fn volume(client: &mut Client, name: &str) -> Result<Inspected, Status> {
    let (_, volume) = locate::find(client, name).await?;
    if !volume.node_name.is_empty() {
        output::note(format!("Volume {name} is on node {}.", volume.node_name));
    }
    if !volume.copy_id.is_empty() {
        let mirrored = records::mirrored(client.clone()).await;
        let matching = mirrored.iter().filter(|record| record.name == volume.name);
        matching.filter_map(records::describe_mirror).for_each(output::note);
    }
    Ok(Inspected::new(inspect_json::volume(&volume), &volume))
}

async fn payload(
    client: &mut Client,
    kind: PayloadKind,
    name: String,
) -> Result<Inspected, Status> {
    let summary = summary(client, kind, name).await?;
    Ok(Inspected::new(
        inspect_json::payload(&summary.payload.clone().unwrap_or_default()),
        &summary,
    ))
}

/// Fetches the summary of a secret or config, including a config's data.
///
/// # Errors
///
/// Returns an error if there is no such secret or config.
pub(crate) async fn summary(
    client: &mut Client,
    kind: PayloadKind,
    payload: String,
) -> Result<PayloadSummary, Status> {
    let summary = if kind == PayloadKind::Config {
        client.configs.get_config(GetConfigRequest { config: payload }).await?.into_inner().config
    } else {
        client.secrets.get_secret(GetSecretRequest { secret: payload }).await?.into_inner().secret
    };
    Ok(summary.unwrap_or_default())
}
