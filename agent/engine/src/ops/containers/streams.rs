//! Attach, exec and one-off commands.

use std::sync::Arc;

use shoal_proto::v1::attach_request::Part as AttachPart;
use shoal_proto::v1::attach_response::Part;
use shoal_proto::v1::exec_stream_request::Part as ExecPart;
use shoal_proto::v1::run_container_request::Part as RunPart;
use shoal_proto::v1::{
    AttachHeader, AttachRequest, AttachResponse, ExecHeader, ExecStreamRequest,
    RunContainerRequest, StartFailure, TerminalSize,
};
use shoal_runtime::{
    ConsoleEvent, ConsoleInput, ConsoleReader, ConsoleWriter, ExecMode, ExecProcess, ExecRequest,
    PauseHolder, RuntimeError,
};
use tokio::task::JoinSet;
use tokio_stream::{Stream, StreamExt};

use super::{ContainerOps, Target};
use crate::Caller;
use crate::container::dns_clients;
use crate::node::Node;
use crate::ops::{OpError, OpStream};
use crate::standalone::{StandaloneContainer, StandaloneContainers};

/// Exit code of a command that was not found.
const NOT_FOUND: i32 = 127;
/// Shells for which a failed exec suggests another image.
const SHELLS: [&str; 5] = ["sh", "bash", "ash", "dash", "zsh"];

/// A response without a part. It only confirms that the attach or the detached exec has succeeded.
const ACKNOWLEDGMENT: AttachResponse = AttachResponse { part: None, warnings: Vec::new() };

fn response(part: Part) -> Result<AttachResponse, OpError> {
    Ok(AttachResponse { part: Some(part), ..ACKNOWLEDGMENT })
}

/// Returns a stream that only reports that the process did not start.
fn start_failure(exit_code: i32, message: String) -> OpStream<AttachResponse> {
    let failure = Part::StartFailure(StartFailure { exit_code, message });
    Box::pin(tokio_stream::iter([response(failure)]))
}

/// Relays console I/O until either side closes. `first` is sent as the initial response. `on_exit`
/// runs with the exit code before the client is notified of the exit.
fn relay<F: Future<Output = ()> + Send + 'static>(
    first: AttachResponse,
    reader: ConsoleReader,
    writer: ConsoleWriter,
    input: impl Stream<Item = ConsoleInput> + Send + 'static,
    on_exit: impl FnOnce(i32) -> F + Send + 'static,
) -> OpStream<AttachResponse> {
    // Dropping the stream aborts the input task, even if the stream is no longer polled.
    let mut sends = JoinSet::new();
    sends.spawn(send(writer, Box::pin(input)));

    Box::pin(async_stream::stream! {
        let _sends = sends;
        yield Ok(first);
        let mut reader = reader;
        loop {
            match reader.next().await {
                Ok(Some(ConsoleEvent::Stdout(bytes))) => yield response(Part::Stdout(bytes)),
                Ok(Some(ConsoleEvent::Stderr(bytes))) => yield response(Part::Stderr(bytes)),
                Ok(Some(ConsoleEvent::Exited(exit))) => {
                    on_exit(exit.code).await;
                    yield response(Part::Exited(exit.code));
                    break;
                }
                Ok(None) | Err(_) => {
                    yield Err(OpError::ConsoleLost);
                    break;
                }
            }
        }
    })
}

async fn send(
    mut writer: ConsoleWriter,
    mut input: std::pin::Pin<Box<impl Stream<Item = ConsoleInput>>>,
) {
    while let Some(input) = input.next().await {
        if writer.send(&input).await.is_err() {
            return;
        }
    }
    // The client has finished sending but is still reading. Keep the writer open until the output
    // ends.
    std::future::pending::<()>().await;
}

/// Converts a resize request. A dimension that is too large is clamped.
pub(super) fn size(size: TerminalSize) -> ConsoleInput {
    let clamp = |cells: u32| u16::try_from(cells).unwrap_or(u16::MAX);
    ConsoleInput::Resize { columns: clamp(size.columns), rows: clamp(size.rows) }
}

/// Converts the initial size of an exec's terminal. A dimension that is too large becomes 0, with
/// which the terminal keeps its default size.
fn initial_size(size: TerminalSize) -> (u16, u16) {
    (u16::try_from(size.columns).unwrap_or(0), u16::try_from(size.rows).unwrap_or(0))
}

/// Attaches to a container's console. For a standalone container, the header selects a mode:
///
/// - `await_start`: attach now if the container runs, or else when another request starts it.
/// - `start`: start the container unless it runs, and attach before its command writes any output.
/// - Neither: attach to the container, which must be running.
///
/// A service's container is never started here, so it must be running in every mode.
pub(super) async fn attach(
    api: &ContainerOps,
    mut parts: OpStream<AttachRequest>,
) -> Result<OpStream<AttachResponse>, OpError> {
    let first = parts.next().await.transpose()?.and_then(|first| first.part);
    let Some(AttachPart::Header(header)) = first else {
        return Err(OpError::Invalid("the first attach message must be a header".to_owned()));
    };
    let target = api.target(&header.container)?;
    api.standalone.emit_target_event(&target, "attach", &[]);

    let input = parts.filter_map(|part| match part.ok()?.part? {
        AttachPart::Input(bytes) => Some(ConsoleInput::Data(bytes)),
        AttachPart::CloseInput(_) => Some(ConsoleInput::Close),
        AttachPart::Resize(new) => Some(size(new)),
        AttachPart::Header(_) => None,
    });

    let console = match &target {
        Target::Standalone(container) if header.await_start => {
            return Ok(attach_awaiting_start(&api.standalone, container, header.stdin, input).await);
        }
        Target::Standalone(container) if header.start => {
            match api.standalone.start(container, Some(header.stdin)).await {
                Ok(console) => console,
                Err(failure) => return Ok(start_failure(failure.code, failure.message)),
            }
        }
        Target::Standalone(container) => {
            api.standalone.require_running(container)?;
            None
        }
        Target::Task(_) => {
            refuse_task_start(api.node(), &target, &header)?;
            None
        }
    };

    let warnings = match &target {
        Target::Standalone(container) if header.start => {
            api.standalone.closed_picked_ports(container)
        }
        _ => Vec::new(),
    };

    // Only an actual start yields a console. Otherwise the container was already running.
    let (reader, writer) = match console {
        Some(console) => console,
        None => api.node().runtime.attach(target.id(), header.stdin).await?,
    };

    let standalone = api.standalone.clone();
    let on_exit = move |_: i32| async move {
        if let Target::Standalone(container) = target {
            standalone.wait_finalized(&container).await;
        }
    };
    Ok(relay(AttachResponse { part: None, warnings }, reader, writer, input, on_exit))
}

/// Rejects an attach that expects a stopped container of a service to start.
fn refuse_task_start(node: &Node, task: &Target, header: &AttachHeader) -> Result<(), OpError> {
    let expects_start = header.start || header.await_start;
    // A container that is not running has PID 0.
    let is_stopped = || task.pid(node) == 0;
    if expects_start && is_stopped() {
        return Err(OpError::Conflict(
            "cannot attach to a stopped container of a service; start it without attaching"
                .to_owned(),
        ));
    }
    Ok(())
}

/// Attaches now if the container is running, and otherwise at its next start.
async fn attach_awaiting_start(
    standalone: &StandaloneContainers,
    container: &Arc<StandaloneContainer>,
    stdin: bool,
    input: impl Stream<Item = ConsoleInput> + Send + 'static,
) -> OpStream<AttachResponse> {
    let exit = container.next_exit();
    // Only in this mode does the end of the requests detach the client, after its input has been
    // delivered (see `AttachHeader::await_start`). In the others, the client keeps reading.
    let input = input.chain(tokio_stream::once(ConsoleInput::Detach));
    let console = standalone.attach_at_start(container, stdin);

    let output = async move {
        let (reader, writer) = console.await?;
        let on_exit = |_: i32| async move {
            exit.await;
        };
        Some(relay(ACKNOWLEDGMENT, reader, writer, input, on_exit))
    };

    // Attach to a running container before replying. Otherwise reply now, and let the stream wait
    // for the start.
    if standalone.require_running(container).is_ok() {
        return output.await.unwrap_or_else(|| Box::pin(tokio_stream::empty()));
    }
    Box::pin(async_stream::stream! {
        let Some(mut output) = output.await else { return };
        while let Some(response) = output.next().await {
            yield response;
        }
    })
}

/// Rejects an exec without a command, with an oversized field, or in a container that stays paused.
pub(super) fn check_exec(node: &Node, target: &Target, exec: &ExecHeader) -> Result<(), OpError> {
    if exec.command.is_empty() {
        return Err(OpError::Invalid("no command to execute".to_owned()));
    }
    if let Some(oversize) = shoal_proto::spec::size::of_exec(exec).first() {
        return Err(OpError::Invalid(oversize.to_string()));
    }

    let holders = node.runtime.paused_by(target.id());
    if holders.contains(&PauseHolder::Fence) {
        return Err(RuntimeError::Fenced.into());
    }
    if holders.contains(&PauseHolder::User) {
        return Err(OpError::Paused);
    }
    Ok(())
}

pub(super) async fn spawn_exec(
    node: &Node,
    container: &str,
    header: ExecHeader,
) -> Result<(ExecProcess, ConsoleReader, ConsoleWriter), OpError> {
    if header.privileged {
        dns_clients::register_running(node, container).await?;
    }

    let request = ExecRequest {
        args: header.command,
        env: header.env,
        cwd: header.working_dir,
        user: header.user,
        terminal: header.tty,
        size: initial_size(header.size.unwrap_or_default()),
        stdin: header.stdin,
        privileged: header.privileged,
        mode: if header.detach { ExecMode::Detach } else { ExecMode::Attach },
        ..ExecRequest::default()
    };
    Ok(node.runtime.exec_attached(container, request).await?)
}

pub(super) async fn exec(
    api: &ContainerOps,
    mut parts: OpStream<ExecStreamRequest>,
    caller: &Caller,
) -> Result<OpStream<AttachResponse>, OpError> {
    let first = parts.next().await.transpose()?.and_then(|first| first.part);
    let Some(ExecPart::Header(header)) = first else {
        return Err(OpError::Invalid("the first exec message must be a header".to_owned()));
    };
    let target = api.target(&header.container)?;
    check_exec(api.node(), &target, &header)?;
    if !header.image.is_empty() {
        return exec_in_image(api, target, header, parts, caller).await;
    }

    let words = header.command.join(" ");
    let started = spawn_exec(api.node(), target.id(), header.clone()).await;
    let (process, reader, writer) = match started {
        Ok(started) => started,
        Err(OpError::Runtime(RuntimeError::Exec { code, message })) => {
            return Ok(start_failure(code, with_shell_hint(&header, code, message)));
        }
        Err(error) => return Err(error),
    };

    for step in ["exec_create", "exec_start"] {
        api.standalone.emit_target_event(&target, &format!("{step}: {words}"), &[]);
    }
    if header.detach {
        return Ok(Box::pin(tokio_stream::iter([Ok(ACKNOWLEDGMENT)])));
    }

    let input = parts.filter_map(|part| exec_input(part.ok()?));
    let entry = api.execs.add(target.id(), process);
    let first = AttachResponse { part: Some(Part::Exec(entry.number)), ..ACKNOWLEDGMENT };
    let standalone = api.standalone.clone();
    let on_exit = move |code: i32| async move {
        // The process stays registered, and can be signaled, until it exits.
        drop(entry);
        standalone.emit_target_event(&target, "exec_die", &[("exitCode", code.to_string())]);
    };
    Ok(relay(first, reader, writer, input, on_exit))
}

/// Runs the command of `header` in a debug container beside `target`.
async fn exec_in_image(
    api: &ContainerOps,
    target: Target,
    header: ExecHeader,
    parts: OpStream<ExecStreamRequest>,
    caller: &Caller,
) -> Result<OpStream<AttachResponse>, OpError> {
    let words = header.command.join(" ");
    let attributes = [("debugImage", header.image.clone())];
    let session = api.standalone.create_debug_session(&target, header.clone(), caller).await?;

    // The target may have been paused during the pull.
    api.node().runtime.wait_for_brief_holds(target.id()).await?;
    check_exec(api.node(), &target, &header)?;
    let (reader, writer) = match session.start().await {
        Ok(console) => console,
        Err(failure) => return Ok(start_failure(failure.code, failure.message)),
    };
    for step in ["exec_create", "exec_start"] {
        api.standalone.emit_target_event(&target, &format!("{step}: {words}"), &attributes);
    }

    let input = parts.filter_map(|part| exec_input(part.ok()?));
    let first = AttachResponse { part: Some(Part::Exec(session.pid())), ..ACKNOWLEDGMENT };
    let standalone = api.standalone.clone();
    let on_exit = move |code: i32| async move {
        session.finish().await;
        standalone.emit_target_event(&target, "exec_die", &[("exitCode", code.to_string())]);
    };
    Ok(relay(first, reader, writer, input, on_exit))
}

/// Runs a one-off command in a container that ends with the returned stream.
pub(super) async fn run(
    api: &ContainerOps,
    mut parts: OpStream<RunContainerRequest>,
    caller: &Caller,
) -> Result<OpStream<AttachResponse>, OpError> {
    let first = parts.next().await.transpose()?.and_then(|first| first.part);
    let Some(RunPart::Header(header)) = first else {
        return Err(OpError::Invalid("the first run message must be a header".to_owned()));
    };
    let container = api.standalone.create_one_off(header, caller).await?;
    let (reader, writer) = match container.start().await {
        Ok(console) => console,
        Err(failure) => return Ok(start_failure(failure.code, failure.message)),
    };

    let input = parts.filter_map(|part| match part.ok()?.part? {
        RunPart::Input(bytes) => Some(ConsoleInput::Data(bytes)),
        RunPart::CloseInput(_) => Some(ConsoleInput::Close),
        RunPart::Resize(new) => Some(size(new)),
        RunPart::Header(_) => None,
    });
    Ok(relay(ACKNOWLEDGMENT, reader, writer, input, move |_| container.finish()))
}

fn exec_input(request: ExecStreamRequest) -> Option<ConsoleInput> {
    match request.part? {
        ExecPart::Input(bytes) => Some(ConsoleInput::Data(bytes)),
        ExecPart::CloseInput(_) => Some(ConsoleInput::Close),
        ExecPart::Resize(new) => Some(size(new)),
        ExecPart::Detach(_) => Some(ConsoleInput::Detach),
        ExecPart::Header(_) => None,
    }
}

/// Adds the remedy to the `message` of a failed exec if the container lacks the requested shell.
fn with_shell_hint(header: &ExecHeader, code: i32, message: String) -> String {
    let program = header.command.first().and_then(|path| path.rsplit('/').next());
    let is_shell = program.is_some_and(|program| SHELLS.contains(&program));
    if code != NOT_FOUND || !is_shell {
        return message;
    }

    let container = &header.container;
    format!(
        "{message}; for a shell from another image, run \"ctl exec --image busybox {container}\""
    )
}
