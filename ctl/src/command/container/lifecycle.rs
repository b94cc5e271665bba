//! Container lifecycle commands such as start, stop and rm. A failure on one container does not
//! stop the others.
//!
//! As in Docker, `start` and `restart` take one container at a time, because a later container may
//! need an earlier one, or serve while it is down.

use std::process::ExitCode;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use shoal_proto::ProtoDuration;
use shoal_proto::StatusExt;
use shoal_proto::v1::{
    ContainerRequest, ContainerRestartPolicy, KillContainerRequest, PruneContainersRequest,
    RemoveContainerRequest, RenameContainerRequest, StopContainerRequest, UpdateContainerRequest,
};
use shoal_rpc::client::LOCAL_CONTAINER_KIND;
use tonic::Code;

use super::attach_stdio::Session;
use super::limits::Limits;
use super::options::restart_policy;
use super::reattach::exit_code;
use super::run::{DetachKeys, attach_to};
use super::{ContainerNames, inspect_container};
use crate::client::Client;
use crate::command::prune::{PruneFilter, print_reclaimed, report};
use crate::ui::batch_errors::{Batch, concurrently};
use crate::ui::confirm::confirm;
use crate::ui::output;

#[derive(Debug, Args)]
pub(crate) struct Start {
    /// Attach STDOUT/STDERR and wait for the container to exit
    #[arg(short, long)]
    attach: bool,
    /// Attach the container's STDIN
    #[arg(short, long)]
    interactive: bool,
    /// Key sequence for detaching from a container with a TTY
    #[arg(long, value_name = "KEYS", default_value = "ctrl-p,ctrl-q", value_parser = DetachKeys::parse)]
    detach_keys: DetachKeys,
    /// Container names or IDs
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Stop {
    /// Seconds to wait before killing the container, or -1 to wait indefinitely [default: the
    /// container's stop timeout, or 10]
    #[arg(short = 't', long, visible_alias = "timeout", value_name = "SECONDS", value_parser = grace, allow_hyphen_values = true)]
    time: Option<ProtoDuration>,
    /// Signal to send to the container [default: the container's stop signal]
    #[arg(short, long, default_value = "", hide_default_value = true)]
    signal: String,
    /// Container names or IDs
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Kill {
    /// Signal to send, by name or number
    #[arg(short, long, default_value = "SIGKILL")]
    signal: String,
    /// Container names or IDs
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Remove {
    /// Force the removal of a running container (uses SIGKILL)
    #[arg(short, long)]
    force: bool,
    /// Remove anonymous volumes associated with the container
    #[arg(short, long)]
    volumes: bool,
    /// Container names or IDs
    // An empty name is a script bug, so `-f` must not treat it as already removed.
    #[arg(required = true, value_name = "CONTAINER", value_parser = NonEmptyStringValueParser::new())]
    containers: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Update {
    #[command(flatten)]
    limits: Limits,
    /// Restart policy (no, on-failure[:TIMES], always, unless-stopped)
    #[arg(long, value_name = "POLICY", value_parser = restart_policy)]
    restart: Option<ContainerRestartPolicy>,
    /// Container names or IDs
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Prune {
    /// Do not prompt for confirmation
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    only: PruneFilter,
}

pub(super) async fn start(client: &mut Client, args: Start) -> anyhow::Result<ExitCode> {
    if (args.attach || args.interactive)
        && let [container] = &args.containers[..]
    {
        let found = inspect_container(&mut client.containers, container).await?;
        let spec = found.config.and_then(|config| config.spec).unwrap_or_default();
        let state = found.summary.and_then(|summary| summary.state).unwrap_or_default();
        let session = Session {
            signals_to: Some(container),
            exec: 0,
            shown: [true; 2],
            stdin: args.interactive && spec.open_stdin,
            tty: spec.tty,
            detach_keys: args.detach_keys.bytes(),
        };
        let needs_start = state.status() != shoal_proto::v1::ContainerStatus::Running;
        return Ok(attach_to(client, container, &session, needs_start).await?.code());
    }

    if args.attach || args.interactive {
        anyhow::bail!("only one container can be attached to at a time");
    }
    let mut outcome = Batch::new();
    for name in args.containers {
        let request = ContainerRequest { container: name.clone() };
        outcome.add(client.containers.start_container(request).await.map(warn), |()| name)?;
    }
    Ok(outcome.code)
}

/// Prints the warnings in an agent response.
pub(crate) fn warn(response: tonic::Response<shoal_proto::v1::ContainerResponse>) {
    for warning in response.into_inner().warnings {
        output::note(format!("warning: {warning}"));
    }
}

/// Parses a grace period in seconds. As in Docker, a negative value means unlimited (in practice,
/// 68 years).
pub(super) fn grace(text: &str) -> Result<ProtoDuration, String> {
    let seconds: i64 = text.parse().map_err(|_| format!("invalid number of seconds {text:?}"))?;
    let seconds = if seconds < 0 { i32::MAX.into() } else { seconds };
    Ok(ProtoDuration { seconds, nanos: 0 })
}

fn stop_request(args: &Stop, name: &str) -> StopContainerRequest {
    StopContainerRequest {
        container: name.to_owned(),
        grace: args.time,
        signal: args.signal.clone(),
    }
}

pub(super) async fn stop(client: &mut Client, args: Stop) -> anyhow::Result<ExitCode> {
    let mut outcome = Batch::new();
    let send = |name: &String| {
        let (mut containers, request) = (client.containers.clone(), stop_request(&args, name));
        let name = name.clone();
        async move { (name, containers.stop_container(request).await) }
    };
    concurrently(&args.containers, send, |(name, stopped)| {
        outcome.add(stopped.map(warn), |()| name)
    })
    .await?;
    Ok(outcome.code)
}

pub(super) async fn restart(client: &mut Client, args: Stop) -> anyhow::Result<ExitCode> {
    let mut outcome = Batch::new();
    for name in &args.containers {
        let restarted = client.containers.restart_container(stop_request(&args, name)).await;
        outcome.add(restarted.map(warn), |()| name.clone())?;
    }
    Ok(outcome.code)
}

pub(super) async fn kill(client: &mut Client, args: Kill) -> anyhow::Result<ExitCode> {
    let mut outcome = Batch::new();
    let send = |name: String| {
        let mut containers = client.containers.clone();
        let request =
            KillContainerRequest { container: name.clone(), signal: args.signal.clone(), exec: 0 };
        async move { (name, containers.kill_container(request).await) }
    };
    concurrently(args.containers, send, |(name, killed)| outcome.add(killed.map(warn), |()| name))
        .await?;
    Ok(outcome.code)
}

pub(super) async fn pause(
    client: &mut Client,
    names: ContainerNames,
    paused: bool,
) -> anyhow::Result<ExitCode> {
    let mut outcome = Batch::new();
    let send = |name: String| {
        let mut containers = client.containers.clone();
        let request = ContainerRequest { container: name.clone() };
        async move {
            let done = match paused {
                true => containers.pause_container(request).await,
                false => containers.unpause_container(request).await,
            };
            (name, done)
        }
    };
    concurrently(names.containers, send, |(name, done)| outcome.add(done, |_| name)).await?;
    Ok(outcome.code)
}

pub(super) async fn wait(client: &mut Client, names: ContainerNames) -> anyhow::Result<ExitCode> {
    let mut outcome = Batch::new();
    for name in names.containers {
        let resumed = false;
        let waited = exit_code(&mut client.containers, &name, resumed).await;
        outcome.add(waited, |code| code.to_string())?;
    }
    Ok(outcome.code)
}

pub(super) async fn remove(client: &mut Client, args: Remove) -> anyhow::Result<ExitCode> {
    let mut outcome = Batch::new();
    let Remove { force, volumes, containers } = args;
    let send = |name: String| {
        let mut containers = client.containers.clone();
        let request = RemoveContainerRequest { container: name.clone(), force, volumes };
        async move { (name, containers.remove_container(request).await) }
    };
    concurrently(containers, send, |(name, removed)| match removed {
        // `rm -f` succeeds if the container does not exist.
        Err(status) if force && status.code() == Code::NotFound => {
            if status.error_info().is_some_and(|info| info.kind == LOCAL_CONTAINER_KIND) {
                output::note(format!("warning: {}", status.message()));
            }
            Ok(())
        }
        removed => outcome.add(removed.map(warn), |()| name),
    })
    .await?;
    Ok(outcome.code)
}

pub(super) async fn rename(
    client: &mut Client,
    container: String,
    name: String,
) -> anyhow::Result<ExitCode> {
    warn(client.containers.rename_container(RenameContainerRequest { container, name }).await?);
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn update(client: &mut Client, args: Update) -> anyhow::Result<ExitCode> {
    if args.limits.is_empty() && args.restart.is_none() {
        anyhow::bail!("nothing to change; specify a resource limit or a restart policy");
    }
    let mut outcome = Batch::new();
    for name in &args.containers {
        let request = UpdateContainerRequest {
            container: name.clone(),
            limits: (!args.limits.is_empty()).then(|| args.limits.to_proto()),
            restart: args.restart,
        };
        outcome
            .add(client.containers.update_container(request).await.map(warn), |()| name.clone())?;
    }
    Ok(outcome.code)
}

pub(super) async fn prune(client: &mut Client, args: Prune) -> anyhow::Result<ExitCode> {
    if !args.force && !confirm("all stopped containers")? {
        return Ok(ExitCode::SUCCESS);
    }
    let mut freed = 0;
    let code = remove_stopped(client, &args.only, &mut freed).await?;
    print_reclaimed(freed)?;
    Ok(code)
}

/// Removes the matching stopped standalone containers and adds the reclaimed bytes to `freed`.
pub(in crate::command) async fn remove_stopped(
    client: &mut Client,
    only: &PruneFilter,
    freed: &mut u64,
) -> anyhow::Result<ExitCode> {
    let request = PruneContainersRequest {
        until: only.until(),
        labels: only.labels(),
        without_labels: only.without_labels(),
    };
    let pruned = client.containers.prune_containers(request).await?.into_inner();
    *freed += pruned.freed_bytes;
    report("Containers", &pruned.removed, &pruned.errors)
}
