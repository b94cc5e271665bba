//! Commands for standalone containers, equivalent to `docker run` and related commands.

mod attach_stdio;
mod commit;
pub(super) mod copy;
mod create;
mod diff_export;
mod exec;
mod from_service;
pub(super) mod health;
pub(super) mod host_config;
mod ignored_flags;
mod joined_task;
pub(super) mod lifecycle;
pub(super) mod limits;
mod links_volumes_from;
mod logs;
pub(super) mod ls;
pub(super) mod mount;
pub(super) mod network;
mod one_off;
pub(super) mod options;
pub(super) mod port;
mod port_list;
mod reattach;
pub(crate) mod run;
mod stats;
pub(super) mod terminal;
mod top;

use std::process::ExitCode;

use clap::{Args, Subcommand};
use shoal_proto::v1::containers_client::ContainersClient;
use shoal_proto::v1::{InspectContainerRequest, InspectContainerResponse};
use shoal_rpc::client::Transport;
use tonic::Status;

use super::inspect::Inspect;
use crate::cli::lazy_args::LazyArgs;
use crate::client::Client;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create and run a new container from an image
    Run(LazyArgs<run::Run>),
    /// Create a new container
    Create(LazyArgs<create::Create>),
    /// Start one or more stopped containers
    Start(lifecycle::Start),
    /// Stop one or more running containers
    ///
    /// Sends the container's stop signal, then SIGKILL after the grace period. The container of a
    /// service with Compose semantics stays stopped until you start it or deploy its stack.
    Stop(lifecycle::Stop),
    /// Restart one or more containers
    Restart(lifecycle::Stop),
    /// Send a signal to containers
    Kill(lifecycle::Kill),
    /// Pause all processes within one or more containers
    Pause(ContainerNames),
    /// Unpause all processes within one or more containers
    Unpause(ContainerNames),
    /// Block until one or more containers stop, then print their exit codes
    Wait(ContainerNames),
    /// Remove containers
    #[command(visible_alias = "remove")]
    Rm(lifecycle::Remove),
    /// Rename a container
    Rename {
        /// Container name or ID
        container: String,
        /// New name
        name: String,
    },
    /// Update the resource limits or restart policy of containers
    Update(lifecycle::Update),
    /// List containers
    #[command(visible_aliases = ["ls", "list"])]
    Ps(ls::List),
    Inspect(Inspect),
    /// Fetch the logs of a container
    Logs(logs::Logs),
    /// Attach to a running container's standard streams
    Attach(run::Attach),
    /// Run a command in a running container
    Exec(exec::Exec),
    /// Show a container's processes
    Top(top::Top),
    /// Display container resource usage statistics
    Stats(stats::Stats),
    /// Show the ports that a container publishes
    Port(port_list::Port),
    /// Copy files between a container (CONTAINER:PATH) and the local filesystem (- for a tar
    /// stream)
    Cp(copy::Copy),
    /// Inspect changes to a container's filesystem
    Diff {
        /// Container name or ID
        container: String,
    },
    /// Create a new image from a container's changes
    Commit(commit::Commit),
    /// Export a container's filesystem as a tar archive
    Export(diff_export::Export),
    /// Remove all stopped containers
    Prune(lifecycle::Prune),
}

/// Containers identified by name, ID or ID prefix.
#[derive(Debug, Args)]
pub(crate) struct ContainerNames {
    /// Container names or IDs
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
}

/// Fetches the details of a container.
async fn inspect_container(
    client: &mut ContainersClient<Transport>,
    container: &str,
) -> Result<InspectContainerResponse, Status> {
    let request = InspectContainerRequest { container: container.to_owned(), sizes: false };
    Ok(client.inspect_container(request).await?.into_inner())
}

pub(super) async fn run(client: &mut Client, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Run(args) => run::run(client, *args.0).await,
        Command::Create(args) => create::run(client, *args.0).await,
        Command::Start(args) => lifecycle::start(client, args).await,
        Command::Stop(args) => lifecycle::stop(client, args).await,
        Command::Restart(args) => lifecycle::restart(client, args).await,
        Command::Kill(args) => lifecycle::kill(client, args).await,
        Command::Pause(names) => lifecycle::pause(client, names, true).await,
        Command::Unpause(names) => lifecycle::pause(client, names, false).await,
        Command::Wait(names) => lifecycle::wait(client, names).await,
        Command::Rm(args) => lifecycle::remove(client, args).await,
        Command::Rename { container, name } => lifecycle::rename(client, container, name).await,
        Command::Update(args) => lifecycle::update(client, args).await,
        Command::Ps(args) => ls::run(client, args).await,
        Command::Inspect(args) => args.run(client, None).await,
        Command::Logs(args) => logs::run(client, args).await,
        Command::Attach(args) => run::attach(client, args).await,
        Command::Exec(args) => exec::run(client, args).await,
        Command::Top(args) => top::run(client, args).await,
        Command::Stats(args) => stats::run(client, args).await,
        Command::Port(args) => port_list::run(client, args).await,
        Command::Cp(args) => copy::run(client, args).await,
        Command::Diff { container } => diff_export::diff(client, container).await,
        Command::Commit(args) => commit::run(client, args).await,
        Command::Export(args) => diff_export::export(client, args).await,
        Command::Prune(args) => lifecycle::prune(client, args).await,
    }
}
