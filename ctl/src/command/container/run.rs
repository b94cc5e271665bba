//! Implements `ctl run` and `ctl attach`.

use std::process::ExitCode;

use anyhow::{bail, ensure};
use clap::{Args, ValueEnum};
use shoal_proto::v1::attach_request::Part;
use shoal_proto::v1::containers_client::ContainersClient;
use shoal_proto::v1::{
    AttachHeader, AttachRequest, AttachResponse, ContainerRequest, ContainerStatus,
};
use shoal_rpc::client::Transport;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::attach_stdio::{self, Input, Session, SessionEnd};
use super::options::Options;
use super::reattach::OutputTracker;
use super::terminal;
use super::{create, inspect_container, one_off};
use crate::client::Client;
use crate::stream_resume::with_retry;
use crate::ui::output;

/// Docker's exit code for an error from the agent rather than the container.
const EXIT_AGENT_ERROR: u8 = 125;
/// Capacity of the input channel, in messages.
const CHANNEL_CAPACITY: usize = 4;

/// Create and run a new container from an image.
#[derive(Debug, Args)]
#[command(
    disable_help_flag = true,
    after_help = "Exit code: the command's exit code, 125 if the container cannot be created, 126 if the \
         command\n\
         cannot be executed, or 127 if it is not found.\n\
         \n\
         Examples:\n  ctl run --rm -it app:1.0 sh\n  ctl run -d --name web -p 8080:80 --restart \
         unless-stopped web:1.0"
)]
pub(crate) struct Run {
    /// Run the container in the background and print its ID
    #[arg(short, long)]
    detach: bool,
    /// Attach only to the given streams [default: STDOUT and STDERR, and STDIN with -i]
    #[arg(short, long, value_enum, ignore_case = true, conflicts_with = "detach")]
    attach: Vec<Stream>,
    /// Key sequence for detaching from a container with a TTY
    #[arg(long, value_name = "KEYS", default_value = "ctrl-p,ctrl-q", value_parser = DetachKeys::parse)]
    detach_keys: DetachKeys,
    /// Proxy received signals to the container's process
    #[arg(long, value_name = "YES", default_value = "true", num_args = 0..=1, default_missing_value = "true", action = clap::ArgAction::Set)]
    sig_proxy: bool,
    /// Pass standard input without a pseudo-TTY, as in Compose
    #[arg(short = 'T', long, alias = "no-TTY", conflicts_with = "tty")]
    no_tty: bool,
    #[command(flatten)]
    options: Options,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Stream {
    Stdin,
    Stdout,
    Stderr,
}

#[derive(Debug, Clone)]
pub(crate) struct DetachKeys(Vec<u8>);

impl DetachKeys {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        shoal_docker::detach_keys::parse(text).map(Self).map_err(|error| error.to_string())
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }
}

/// Attach to a running container's standard streams.
#[derive(Debug, Args)]
pub(crate) struct Attach {
    /// Container name or ID
    container: String,
    /// Key sequence for detaching from a container with a TTY
    #[arg(long, value_name = "KEYS", default_value = "ctrl-p,ctrl-q", value_parser = DetachKeys::parse)]
    detach_keys: DetachKeys,
    /// Do not attach STDIN
    #[arg(long)]
    no_stdin: bool,
    /// Proxy received signals to the container's process
    #[arg(long, value_name = "YES", default_value = "true", num_args = 0..=1, default_missing_value = "true", action = clap::ArgAction::Set)]
    sig_proxy: bool,
}

pub(super) async fn run(client: &mut Client, args: Run) -> anyhow::Result<ExitCode> {
    match try_run(client, args).await {
        Ok(code) => Ok(code),
        Err(error) if output::is_broken_pipe(&error) => Ok(ExitCode::SUCCESS),
        Err(error) => {
            output::print_error(&error);
            Ok(ExitCode::from(EXIT_AGENT_ERROR))
        }
    }
}

async fn try_run(client: &mut Client, args: Run) -> anyhow::Result<ExitCode> {
    let Run { detach, attach, detach_keys, sig_proxy, no_tty, mut options } = args;
    options.interactive |= no_tty && !detach;
    let wants = |stream: Stream| attach.is_empty() || attach.contains(&stream);
    let shown = [wants(Stream::Stdout), wants(Stream::Stderr)];
    // As in Docker, `-i` attaches stdin regardless of `--attach`. Otherwise the command would wait
    // for EOF forever.
    let stdin = options.interactive;
    let tty = options.tty;
    let remove = options.rm;
    if !detach && let Err(error) = attach_stdio::check_terminal(stdin, tty) {
        output::print_error(&error);
        // Docker exits with 1 here, because no request has been sent yet.
        return Ok(ExitCode::FAILURE);
    }

    let configure_stdio = |config: &mut shoal_proto::v1::ContainerConfig| {
        config.spec.get_or_insert_default().stdin_once &= !detach;
        [config.unattached_stdout, config.unattached_stderr] = shown.map(|shown| detach || !shown);
        if let Some(size) = terminal::size().filter(|_| tty) {
            config.console_columns = size.columns;
            config.console_rows = size.rows;
        }
    };
    if one_off::applies(client, &options).await {
        ensure!(!detach, "permission denied: --detach needs the admin role");
        // The container ends with its client, so there is nothing to detach from or to signal.
        let session = Session { signals_to: None, exec: 0, shown, stdin, tty, detach_keys: &[] };
        return one_off::run(client, options, &session, configure_stdio).await;
    }

    let (created, _) = create::create(client, options, configure_stdio).await?;
    let id = created.id;
    if detach {
        return start_detached(client, &id, remove, &created.warnings).await;
    }

    // With only stdin attached, print the ID so that the user can fetch the logs.
    let shows_output = shown.contains(&true);
    if !shows_output {
        output::line(&id)?;
    }
    let session = Session {
        signals_to: sig_proxy.then_some(id.as_str()),
        exec: 0,
        shown,
        stdin,
        tty,
        detach_keys: detach_keys.bytes(),
    };
    let start = true;
    let ended = match attach_to(client, &id, &session, start).await {
        // The agent rejected the start, or its outcome is unknown.
        Err(error) if error.is::<Status>() => {
            output::print_error(&error);
            SessionEnd::Failed(EXIT_AGENT_ERROR.into())
        }
        ended => ended?,
    };

    if matches!(ended, SessionEnd::Failed(_)) && remove {
        discard(client, &id).await;
    }
    Ok(match ended {
        SessionEnd::Exited(_) if !shows_output => ExitCode::SUCCESS,
        ended => ended.code(),
    })
}

/// Starts the container, and prints its ID and the warnings that are not yet `printed`. With
/// `remove`, removes a container that cannot start.
async fn start_detached(
    client: &mut Client,
    id: &str,
    remove: bool,
    printed: &[String],
) -> anyhow::Result<ExitCode> {
    let request = ContainerRequest { container: id.to_owned() };
    let status = match client.containers.start_container(request).await {
        Ok(started) => {
            let mut warnings = started.into_inner().warnings;
            warnings.retain(|warning| !printed.contains(warning));
            output::warnings(&warnings);
            output::line(id)?;
            return Ok(ExitCode::SUCCESS);
        }
        Err(status) => status,
    };

    let code = exit_code_of(client, id).await;
    output::print_error(&status.into());
    if remove {
        discard(client, id).await;
    }
    Ok(ExitCode::from(code))
}

/// Removes an `--rm` container that failed to start.
async fn discard(client: &mut Client, id: &str) {
    let request = shoal_proto::v1::RemoveContainerRequest {
        container: id.to_owned(),
        force: true,
        volumes: true,
    };
    // The container may already be gone. Retry across an agent restart, which preserves it.
    let _ = with_retry(async || client.containers.remove_container(request.clone()).await).await;
}

/// Returns the Docker-compatible exit code of a container that failed to start.
async fn exit_code_of(client: &mut Client, id: &str) -> u8 {
    let code = match inspect_container(&mut client.containers, id).await {
        Ok(found) => found.summary.and_then(|summary| summary.state).unwrap_or_default().exit_code,
        // The agent has removed an `--rm` container, but remembers its exit code.
        Err(status) if status.code() == tonic::Code::NotFound => {
            super::reattach::exit_code(&mut client.containers, id, true).await.unwrap_or_default()
        }
        Err(_) => 0,
    };
    u8::try_from(code).ok().filter(|code| *code != 0).unwrap_or(EXIT_AGENT_ERROR)
}

/// Attaches `session` to a container until it exits or the user detaches. With `start`, also starts
/// the container.
pub(super) async fn attach_to(
    client: &mut Client,
    id: &str,
    session: &Session<'_>,
    start: bool,
) -> anyhow::Result<SessionEnd> {
    let tracker = OutputTracker::new(id, start);
    let caught = session.catch_signals()?;
    let (output, input) = open(&mut client.containers, id, session.stdin, start).await?;
    session.run(client, output, input, caught, Some(tracker)).await
}

/// Opens a container's standard streams, optionally starting it.
pub(super) async fn open(
    client: &mut ContainersClient<Transport>,
    container: &str,
    stdin: bool,
    start: bool,
) -> Result<(Streaming<AttachResponse>, mpsc::Sender<Input>), Status> {
    let (input, parts) = mpsc::channel::<Input>(CHANNEL_CAPACITY);
    let header = AttachHeader { container: container.to_owned(), stdin, start, await_start: false };
    let first = AttachRequest { part: Some(Part::Header(header)) };
    let rest = ReceiverStream::new(parts).map(|input| AttachRequest {
        part: match input {
            Input::Data(bytes) => Some(Part::Input(bytes)),
            Input::Close => Some(Part::CloseInput(true)),
            Input::Resize(size) => Some(Part::Resize(size)),
            // Only exec sessions send a detach message.
            Input::Detach => None,
        },
    });
    let requests = tokio_stream::once(first).chain(rest);
    let output = client.attach_container(requests).await?.into_inner();
    Ok((output, input))
}

pub(super) async fn attach(client: &mut Client, args: Attach) -> anyhow::Result<ExitCode> {
    let found = inspect_container(&mut client.containers, &args.container).await?;
    let state = found.summary.unwrap_or_default().state.unwrap_or_default();
    if state.status() == ContainerStatus::Paused {
        bail!("container {} is paused; unpause it first", args.container);
    }

    let spec = found.config.and_then(|config| config.spec).unwrap_or_default();
    let tty = spec.tty;
    let stdin = spec.open_stdin && !args.no_stdin;
    attach_stdio::check_terminal(stdin, tty)?;

    let session = Session {
        signals_to: args.sig_proxy.then_some(args.container.as_str()),
        exec: 0,
        shown: [true; 2],
        stdin,
        tty,
        detach_keys: args.detach_keys.bytes(),
    };
    let start = false;
    Ok(attach_to(client, &args.container, &session, start).await?.code())
}
