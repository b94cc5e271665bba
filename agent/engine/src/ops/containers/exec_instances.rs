//! Exec instances: processes that clients create, start, resize and inspect in separate calls.
//!
//! As in Docker, a process outlives its client. The agent stays attached to record its exit code.

mod table;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Instant;

use shoal_proto::v1;
use shoal_proto::v1::attach_response::Part;
use shoal_runtime::{ConsoleEvent, ConsoleInput, ConsoleReader, ConsoleWriter, RuntimeError};
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::{ReceiverStream, WatchStream};

pub(super) use self::table::ExecInstances;
use self::table::{ExecInstance, State};
use super::{ContainerOps, streams};
use crate::container::UNKNOWN_EXIT_CODE;
use crate::host::random_bits;
use crate::ops::{OpError, OpStream};
use crate::standalone::{StandaloneContainers, StandaloneError, Target};

/// Number of buffered output chunks of up to 16 KiB. Some clients wait for the exit before they
/// read, and rely on dockerd's buffer of 1 MB.
const OUTPUT_CAPACITY: usize = 64;
/// Exit code of a process that could not be started.
const START_FAILED: i32 = 126;

impl ContainerOps {
    /// Looks up the container of an exec, and checks that the exec can run there.
    fn exec_target(&self, exec: &v1::ExecHeader) -> Result<Target, OpError> {
        let target = self.target(&exec.container)?;
        if target.pid(self.node()) == 0 {
            return Err(StandaloneError::NotRunning(exec.container.clone()).into());
        }
        streams::check_exec(self.node(), &target, exec)?;
        Ok(target)
    }

    pub(crate) async fn create_exec(
        &self,
        mut request: v1::CreateExecRequest,
    ) -> Result<v1::CreateExecResponse, OpError> {
        let exec = request.exec.get_or_insert_default();
        if exec.detach {
            return Err(OpError::Invalid("detach must be false for an exec instance".to_owned()));
        }
        if !exec.image.is_empty() {
            return Err(OpError::Invalid("image must be empty for an exec instance".to_owned()));
        }
        let target = self.exec_target(exec)?;
        target.id().clone_into(&mut exec.container);
        let random = || random_bits().map_err(|error| OpError::Failed(error.to_string()));
        let id = format!("{:032x}{:032x}", random()?, random()?);
        let action = format!("exec_create: {}", exec.command.join(" "));
        self.exec_instances.insert(id.clone(), request);
        self.standalone.emit_target_event(&target, &action, &[("execID", id.clone())]);
        Ok(v1::CreateExecResponse { id })
    }

    pub(crate) async fn start_exec(
        &self,
        mut requests: OpStream<v1::StartExecRequest>,
    ) -> Result<OpStream<v1::StartExecResponse>, OpError> {
        let id = requests.next().await.transpose()?.unwrap_or_default().id;
        let instance = self.exec_instances.get(&id)?;
        let exec = instance.config.exec.clone().unwrap_or_default();
        let target = self.exec_target(&exec)?;
        instance.claim()?;
        let action = format!("exec_start: {}", exec.command.join(" "));
        self.standalone.emit_target_event(&target, &action, &[("execID", id)]);
        let (output, events) = mpsc::channel(OUTPUT_CAPACITY);
        let session = Session { standalone: self.standalone.clone(), target, instance, output };
        shoal_spawn::task(session.run(exec, requests));
        let response = |part| {
            Ok(v1::StartExecResponse {
                event: Some(v1::AttachResponse { part, warnings: Vec::new() }),
            })
        };
        Ok(Box::pin(ReceiverStream::new(events).map(response)))
    }

    pub(crate) fn inspect_exec(&self, id: &str) -> Result<v1::InspectExecResponse, OpError> {
        let instance = self.exec_instances.get(id)?;
        let (running, pid, exit_code) = match *instance.state() {
            State::Created { .. } => (false, 0, None),
            State::Running { pid } => (true, pid, None),
            State::Exited { pid, code, .. } => (false, pid, Some(code)),
        };
        Ok(v1::InspectExecResponse {
            config: Some(instance.config.clone()),
            running,
            pid,
            exit_code,
        })
    }

    pub(crate) fn resize_exec(
        &self,
        request: &v1::ResizeExecRequest,
    ) -> Result<v1::ResizeExecResponse, OpError> {
        self.exec_instances.get(&request.id)?.size.send_replace(request.size);
        Ok(v1::ResizeExecResponse {})
    }
}

/// The agent's attachment to the process of an instance.
struct Session {
    standalone: StandaloneContainers,
    target: Target,
    instance: Arc<ExecInstance>,
    output: mpsc::Sender<Option<Part>>,
}

impl Session {
    async fn run(self, mut exec: v1::ExecHeader, requests: OpStream<v1::StartExecRequest>) {
        exec.size = *self.instance.size.borrow();
        let started = streams::spawn_exec(self.standalone.node(), self.target.id(), exec).await;
        let (pid, code, last) = match started {
            Ok((process, reader, writer)) => {
                *self.instance.state() = State::Running { pid: process.pid() };
                // An empty event tells the client that the process has started.
                self.send(None).await;
                let code = tokio::select! {
                    code = self.relay_output(reader) => code,
                    never = self.relay_input(requests, writer) => match never {},
                };
                (process.pid(), code, Part::Exited(code))
            }
            Err(error) => {
                let (exit_code, message) = match error {
                    OpError::Runtime(RuntimeError::Exec { code, message }) => (code, message),
                    error => (START_FAILED, error.to_string()),
                };
                (0, exit_code, Part::StartFailure(v1::StartFailure { exit_code, message }))
            }
        };
        // Clients inspect the instance as soon as its output ends.
        *self.instance.state() = State::Exited { pid, code, at: Instant::now() };
        let attributes = [("execID", self.instance.id.clone()), ("exitCode", code.to_string())];
        self.standalone.emit_target_event(&self.target, "exec_die", &attributes);
        self.send(Some(last)).await;
    }

    /// Sends an event to the client, or discards it if the client has disconnected.
    async fn send(&self, event: Option<Part>) {
        let _ = self.output.send(event).await;
    }

    /// Returns the exit code after all output has been relayed.
    async fn relay_output(&self, mut reader: ConsoleReader) -> i32 {
        let config = &self.instance.config;
        while let Ok(Some(event)) = reader.next().await {
            let part = match event {
                ConsoleEvent::Stdout(bytes) if !config.discard_stdout => Part::Stdout(bytes),
                ConsoleEvent::Stderr(bytes) if !config.discard_stderr => Part::Stderr(bytes),
                ConsoleEvent::Stdout(_) | ConsoleEvent::Stderr(_) => continue,
                ConsoleEvent::Exited(exit) => return exit.code,
            };
            self.send(Some(part)).await;
        }
        UNKNOWN_EXIT_CODE
    }

    /// Relays stdin and resizes. Never returns, because dropping `writer` hangs up the process.
    async fn relay_input(
        &self,
        mut requests: OpStream<v1::StartExecRequest>,
        mut writer: ConsoleWriter,
    ) -> Infallible {
        let mut sizes = WatchStream::new(self.instance.size.subscribe());
        let mut is_open = true;
        loop {
            let input = tokio::select! {
                biased;
                size = sizes.next() => match size.flatten() {
                    Some(size) => streams::size(size),
                    None => continue,
                },
                request = requests.next(), if is_open => match request {
                    Some(Ok(request)) => ConsoleInput::Data(request.input),
                    Some(Err(_)) | None => ConsoleInput::Close,
                },
            };
            if input == ConsoleInput::Close {
                is_open = false;
            }
            // Fails only after the process has exited.
            let _ = writer.send(&input).await;
        }
    }
}
