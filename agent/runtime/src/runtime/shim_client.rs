//! Client for shim requests: exec, attach and control messages.

use std::io;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::time::Duration;

use super::Runtime;
use crate::cgroup::PauseHolder;
use crate::console::{self, ConsoleReader, ConsoleWriter};
use crate::error::RuntimeError;
use crate::exec::ExecProcess;
use crate::init_config::{ExecRequest, ExecResult};
use crate::shim_protocol::{self, Request};
use crate::shim_spawner::SETUP_TIMEOUT;
use crate::sys::{self, Process};

/// Extra time after the timeout of an exec for its result to arrive.
const RESULT_TIMEOUT: Duration = Duration::from_secs(1);

/// The options of an attach request, which are sent as one byte each.
struct AttachFlags {
    with_input: bool,
    is_lossless: bool,
    is_owner: bool,
}

impl Runtime {
    /// Attaches to the container's stdout and stderr, and to stdin if `with_input` is set. Earlier
    /// output is available only in the log. A reader that blocks output for ten seconds is
    /// disconnected.
    ///
    /// # Errors
    ///
    /// Returns an error if the container does not exist or has exited.
    pub async fn attach(
        &self,
        id: &str,
        with_input: bool,
    ) -> Result<(ConsoleReader, ConsoleWriter), RuntimeError> {
        self.open_console(id, AttachFlags { with_input, is_lossless: false, is_owner: false }).await
    }

    /// Attaches to the container's stdio with backpressure. Unlike [`Self::attach`], a slow reader
    /// is not disconnected: the container's writes block until the reader catches up.
    ///
    /// # Errors
    ///
    /// Returns an error if the container does not exist or has exited.
    pub async fn attach_lossless(
        &self,
        id: &str,
        with_input: bool,
    ) -> Result<(ConsoleReader, ConsoleWriter), RuntimeError> {
        self.open_console(id, AttachFlags { with_input, is_lossless: true, is_owner: false }).await
    }

    /// Attaches like [`Self::attach_lossless`], and ties the container to the connection: the shim
    /// kills the container when the streams are dropped or this process exits.
    ///
    /// # Errors
    ///
    /// Returns an error if the container does not exist or has exited.
    pub async fn attach_as_owner(
        &self,
        id: &str,
    ) -> Result<(ConsoleReader, ConsoleWriter), RuntimeError> {
        self.open_console(id, AttachFlags { with_input: false, is_lossless: true, is_owner: true })
            .await
    }

    async fn open_console(
        &self,
        id: &str,
        flags: AttachFlags,
    ) -> Result<(ConsoleReader, ConsoleWriter), RuntimeError> {
        let runtime = self.clone();
        let name = id.to_owned();
        let payload = [flags.with_input, flags.is_lossless, flags.is_owner].map(u8::from);
        let opened = blocking(move || runtime.open_stream(&name, Request::Attach, &payload));
        let (connection, _) = opened.await?;
        console::split(connection)
            .map_err(|source| RuntimeError::Shim { id: id.to_owned(), source })
    }

    /// Starts a process in the container and attaches to it. Dropping both streams without sending
    /// [`ConsoleInput::Detach`](crate::ConsoleInput::Detach) hangs up the process. A detached
    /// process keeps running, and the streams close immediately. Waits for the pause of a backup or
    /// a commit to end.
    ///
    /// # Errors
    ///
    /// Returns [`RuntimeError::Exec`] if the command cannot be executed, or another error if the
    /// container is not running.
    pub async fn exec_attached(
        &self,
        id: &str,
        request: ExecRequest,
    ) -> Result<(ExecProcess, ConsoleReader, ConsoleWriter), RuntimeError> {
        self.wait_for_brief_holds(id).await?;
        if self.paused_by(id).contains(&PauseHolder::User) {
            return Err(RuntimeError::State { id: id.to_owned(), state: "paused; unpause it" });
        }

        let payload = serde_json::to_vec(&request).map_err(|error| {
            RuntimeError::Invalid(format!("cannot serialize exec request: {error}"))
        })?;

        let runtime = self.clone();
        let name = id.to_owned();
        let opened = blocking(move || {
            let (connection, pid) = runtime.open_stream(&name, Request::Exec, &payload)?;
            let handle = match sys::receive_descriptor(&connection) {
                Ok((Some(shim_protocol::PROCESS), Some(handle))) => Ok(handle),
                Ok(_) => Err(io::ErrorKind::InvalidData.into()),
                Err(error) => Err(error),
            };
            let handle = handle.map_err(|source| RuntimeError::Shim { id: name, source })?;
            Ok((connection, pid, handle))
        });

        let (connection, pid, handle) = opened.await?;
        let (reader, writer) = console::split(connection)
            .map_err(|source| RuntimeError::Shim { id: id.to_owned(), source })?;
        let pid = pid.parse().map_err(|_| {
            RuntimeError::Setup(format!("shim returned an invalid exec PID: {pid}"))
        })?;
        Ok((ExecProcess::new(Process::from_pidfd(pid, handle)), reader, writer))
    }

    /// Returns the path of a container's [`HeldSocket`](crate::HeldSocket) with this file name.
    #[must_use]
    pub fn socket_path(&self, id: &str, name: &str) -> PathBuf {
        self.dir(id).join(name)
    }

    /// Returns a duplicate of the listener that the container's shim holds.
    ///
    /// # Errors
    ///
    /// Returns an error if the container has exited or has no such socket.
    pub fn held_socket(&self, id: &str) -> Result<UnixListener, RuntimeError> {
        let (connection, _) = self.open_stream(id, Request::HeldSocket, &[])?;
        sys::receive_descriptor(&connection)
            .and_then(|(_, socket)| socket.ok_or_else(|| io::ErrorKind::InvalidData.into()))
            .map(UnixListener::from)
            .map_err(|source| RuntimeError::Shim { id: id.to_owned(), source })
    }

    /// Sends a request and returns the connection, ready for streaming, with the response payload.
    fn open_stream(
        &self,
        id: &str,
        request: Request,
        payload: &[u8],
    ) -> Result<(UnixStream, String), RuntimeError> {
        self.check_exists(id)?;
        let send_request = || {
            let mut stream = shim_protocol::connect(&self.dir(id))?;
            stream.set_read_timeout(Some(SETUP_TIMEOUT))?;
            io::Write::write_all(&mut stream, &shim_protocol::frame(request.byte(), payload))?;
            let response = shim_protocol::read_frame(&mut stream)?;
            Ok((stream, response))
        };
        let (stream, (kind, response)) =
            send_request().map_err(|source| RuntimeError::Shim { id: id.to_owned(), source })?;
        let text = String::from_utf8_lossy(&response).into_owned();
        match kind {
            shim_protocol::OK => Ok((stream, text)),
            shim_protocol::FAILED => Err(RuntimeError::Setup(text)),
            code => Err(RuntimeError::Exec { code: code.into(), message: text }),
        }
    }

    /// Runs a process in the container with the container's privileges and waits for it to exit.
    ///
    /// # Errors
    ///
    /// Returns an error if the container is not running or the process cannot be created.
    pub fn exec(&self, id: &str, request: &ExecRequest) -> Result<ExecResult, RuntimeError> {
        let payload = serde_json::to_vec(request).map_err(|error| {
            RuntimeError::Invalid(format!("cannot serialize exec request: {error}"))
        })?;
        let limit = Duration::from_millis(request.timeout_ms);
        let timeout = (!limit.is_zero()).then(|| limit.saturating_add(SETUP_TIMEOUT));
        match self.request_with_timeout(id, Request::Exec, &payload, timeout)? {
            (shim_protocol::OK, text) => serde_json::from_str(&text).map_err(|error| {
                RuntimeError::Setup(format!("invalid exec response from shim: {error}"))
            }),
            (_, message) => Err(RuntimeError::Setup(message)),
        }
    }

    /// Runs a process like [`Self::exec`], once the pause of a backup or a commit has ended. The
    /// request's timeout starts then. Returns `None` if the process has timed out.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::exec`], or if a commit keeps the container paused for two minutes.
    pub async fn exec_to_end(
        &self,
        id: &str,
        request: ExecRequest,
    ) -> Result<Option<ExecResult>, RuntimeError> {
        self.wait_for_brief_holds(id).await?;

        // Enforce the timeout here too, because the container can stall the process that normally
        // does.
        let timeout = match request.timeout_ms {
            0 => Duration::MAX,
            millis => Duration::from_millis(millis).saturating_add(RESULT_TIMEOUT),
        };
        let runtime = self.clone();
        let name = id.to_owned();
        let running = blocking(move || runtime.exec(&name, &request));
        let result = tokio::time::timeout(timeout, running).await.ok().transpose()?;
        Ok(result.filter(|result| !result.timed_out))
    }

    pub(crate) fn request(
        &self,
        id: &str,
        request: Request,
        payload: &[u8],
    ) -> Result<(u8, String), RuntimeError> {
        self.request_with_timeout(id, request, payload, Some(SETUP_TIMEOUT))
    }

    /// Sends a request to the shim and waits up to `timeout` for the response, or indefinitely if
    /// it is `None`.
    pub(super) fn request_with_timeout(
        &self,
        id: &str,
        request: Request,
        payload: &[u8],
        timeout: Option<Duration>,
    ) -> Result<(u8, String), RuntimeError> {
        self.check_exists(id)?;
        let send_request = || {
            let mut stream = shim_protocol::connect(&self.dir(id))?;
            stream.set_read_timeout(timeout)?;
            io::Write::write_all(&mut stream, &shim_protocol::frame(request.byte(), payload))?;
            shim_protocol::read_frame(&mut stream)
        };
        let (kind, payload) =
            send_request().map_err(|source| RuntimeError::Shim { id: id.to_owned(), source })?;
        Ok((kind, String::from_utf8_lossy(&payload).into_owned()))
    }
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, RuntimeError> + Send + 'static,
) -> Result<T, RuntimeError> {
    tokio::task::spawn_blocking(work)
        .await
        .unwrap_or_else(|error| Err(RuntimeError::Setup(format!("blocking task failed: {error}"))))
}
