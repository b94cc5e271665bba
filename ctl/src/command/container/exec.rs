//! Implements `ctl exec`, which runs a command in a running container.

use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use shoal_proto::v1::attach_response::Part as Started;
use shoal_proto::v1::exec_stream_request::Part;
use shoal_proto::v1::{ExecHeader, ExecStreamRequest};
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

use super::attach_stdio::{self, Input, Session};
use super::options::environment;
use super::run::DetachKeys;
use super::terminal;
use crate::client::Client;

/// Capacity of the input channel, in messages.
const CHANNEL_CAPACITY: usize = 4;

/// The command that `--image` runs by default.
const DEFAULT_SHELL: &str = "sh";

/// Run a command in a running container.
#[derive(Debug, Args)]
#[command(
    after_help = "Exit code: the command's exit code, 126 if it cannot be executed, or 127 if it is not \
         found.\n\
         \n\
         Examples:\n  ctl exec -it web sh\n  ctl exec -u 1000 -e LEVEL=debug web /bin/tool\n  \
         ctl exec --image busybox web"
)]
pub(crate) struct Exec {
    /// Run the command in the background
    #[arg(short, long)]
    detach: bool,
    /// Keep standard input open
    #[arg(short, long)]
    interactive: bool,
    /// Allocate a pseudo-TTY
    #[arg(short, long)]
    tty: bool,
    /// Pass standard input without a pseudo-TTY, as in Compose
    #[arg(short = 'T', long, alias = "no-TTY", conflicts_with = "tty")]
    no_tty: bool,
    /// Username or UID (format: USER[:GROUP])
    #[arg(short, long, default_value = "", hide_default_value = true)]
    user: String,
    /// Working directory
    #[arg(short, long, value_name = "DIR", default_value = "", hide_default_value = true)]
    workdir: String,
    /// Set an environment variable (NAME=VALUE, or NAME to pass the local value)
    #[arg(short, long, value_name = "VARIABLE")]
    env: Vec<String>,
    /// Read environment variables from a file
    #[arg(long, value_name = "FILE")]
    env_file: Vec<PathBuf>,
    /// Grant all capabilities and disable seccomp
    #[arg(long)]
    privileged: bool,
    /// Run the command, or by default a shell, in a temporary container of this image. It shares the
    /// processes and the network, and has the container's files at $TARGET_ROOT
    #[arg(long, value_name = "IMAGE", conflicts_with_all = ["detach", "privileged", "detach_keys"], value_parser = NonEmptyStringValueParser::new())]
    image: Option<String>,
    /// Key sequence for detaching
    #[arg(long, value_name = "KEYS", default_value = "ctrl-p,ctrl-q", value_parser = DetachKeys::parse)]
    detach_keys: DetachKeys,
    /// Container, followed by the command and its arguments
    #[arg(required = true, num_args = 1.., trailing_var_arg = true, value_names = ["CONTAINER", "COMMAND"])]
    words: Vec<String>,
}

pub(super) async fn run(client: &mut Client, mut args: Exec) -> anyhow::Result<ExitCode> {
    let has_command = args.words.len() > 1;
    if !has_command {
        anyhow::ensure!(
            args.image.is_some(),
            "no command to execute; name it after the container, or use --image for a shell"
        );
        args.words.push(DEFAULT_SHELL.to_owned());
        args.interactive = true;
        args.tty |= !args.no_tty && io::stdin().is_terminal() && io::stdout().is_terminal();
    }
    // Compose always passes the input, and scripts rely on it: `exec -T db psql <dump.sql`.
    args.interactive |= args.no_tty && !args.detach;
    if !args.detach {
        attach_stdio::check_terminal(args.interactive, args.tty)?;
    }

    // A debug container ends with its client, so there is nothing to detach from.
    let detach_keys: &[u8] = if args.image.is_some() { &[] } else { args.detach_keys.bytes() };
    let mut words = args.words.into_iter();
    let container = words.next().unwrap_or_default();
    let header = ExecHeader {
        container: container.clone(),
        command: words.collect(),
        env: environment(&args.env, &args.env_file)?,
        working_dir: args.workdir,
        user: args.user,
        tty: args.tty,
        stdin: args.interactive,
        privileged: args.privileged,
        detach: args.detach,
        size: if args.tty { terminal::size() } else { None },
        image: args.image.unwrap_or_default(),
        reader: None,
    };
    let session = Session {
        signals_to: Some(&container),
        exec: 0,
        shown: [true; 2],
        stdin: args.interactive,
        tty: args.tty,
        detach_keys,
    };

    // Also catch signals that arrive while the command is starting.
    let caught = if args.detach { Vec::new() } else { session.catch_signals()? };

    let (input, parts) = mpsc::channel::<Input>(CHANNEL_CAPACITY);
    let first = ExecStreamRequest { part: Some(Part::Header(header)) };
    let rest = ReceiverStream::new(parts).map(input_request);
    let requests = tokio_stream::once(first).chain(rest);
    let mut output = client.containers.exec_container(requests).await?.into_inner();

    // The first message reports whether the command started.
    let exec = match output.message().await?.and_then(|event| event.part) {
        Some(Started::StartFailure(failure)) => {
            crate::ui::output::note(format!("error: {}", failure.message));
            return Ok(ExitCode::from(u8::try_from(failure.exit_code).unwrap_or(1)));
        }
        Some(Started::Exec(number)) => number,
        _ => 0,
    };
    if args.detach {
        return Ok(ExitCode::SUCCESS);
    }

    let signals_to = if exec > 0 { session.signals_to } else { None };
    let session = Session { exec, signals_to, ..session };
    Ok(session.run(client, output, input, caught, None).await?.code())
}

fn input_request(input: Input) -> ExecStreamRequest {
    let part = match input {
        Input::Data(bytes) => Part::Input(bytes),
        Input::Close => Part::CloseInput(true),
        Input::Resize(size) => Part::Resize(size),
        Input::Detach => Part::Detach(true),
    };
    ExecStreamRequest { part: Some(part) }
}
