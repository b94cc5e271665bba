//! Connects this process's standard streams to a container or exec process.

use std::future::pending;
use std::io::{self, IsTerminal, Read, Write};
use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;
use shoal_docker::detach_keys::Detector;
use shoal_lock::Mutex;
use shoal_proto::v1::attach_response::Part;
use shoal_proto::v1::{AttachResponse, KillContainerRequest, LogStream, TerminalSize};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::{Code, Status, Streaming};

use super::reattach::{OutputTracker, Reattached};
use super::terminal::{self, RawMode};
use crate::client::Client;
use crate::stream_resume::should_reconnect;
use crate::ui::output;

/// Signals forwarded to the container. Other signals affect only `ctl`.
const FORWARDED_SIGNALS: [(&str, i32); 8] = [
    ("SIGHUP", 1),
    ("SIGINT", 2),
    ("SIGQUIT", 3),
    ("SIGUSR1", 10),
    ("SIGUSR2", 12),
    ("SIGTERM", 15),
    ("SIGCONT", 18),
    ("SIGURG", 23),
];
/// Signal number of SIGWINCH.
const SIGWINCH: i32 = 28;
/// How long to wait for the agent to acknowledge a detach.
const DETACH_TIMEOUT: Duration = Duration::from_secs(2);

/// A message sent to the container.
pub(super) enum Input {
    Data(Vec<u8>),
    Close,
    Resize(TerminalSize),
    /// The user typed the detach sequence.
    Detach,
}

/// Settings of an attach or exec session.
pub(super) struct Session<'a> {
    /// Container to forward signals to, or `None` to disable forwarding. Ignored with a TTY.
    pub(super) signals_to: Option<&'a str>,
    /// The agent's exec ID, or 0 for the container's main process.
    pub(super) exec: u32,
    pub(super) stdin: bool,
    /// Whether stdout and stderr, respectively, are shown.
    pub(super) shown: [bool; 2],
    pub(super) tty: bool,
    pub(super) detach_keys: &'a [u8],
}

/// The input channel to the agent, which is replaced after a reconnect.
struct InputSender(Mutex<mpsc::Sender<Input>>);

impl InputSender {
    fn replace(&self, sender: mpsc::Sender<Input>) {
        *self.0.lock() = sender;
    }

    /// Sends input, dropping it if the process has exited or the agent has stopped.
    async fn send(&self, input: Input) {
        let sender = self.0.lock().clone();
        let _ = sender.send(input).await;
    }
}

/// The outcome of a session.
pub(super) enum SessionEnd {
    Exited(i32),
    Detached,
    /// The process could not start. Holds the Docker-compatible exit code.
    Failed(i32),
}

impl SessionEnd {
    pub(super) fn code(&self) -> ExitCode {
        match self {
            Self::Detached => ExitCode::SUCCESS,
            Self::Exited(code) | Self::Failed(code) => {
                ExitCode::from(u8::try_from(*code).unwrap_or(255))
            }
        }
    }
}

/// Reads stdin on a dedicated thread, because a blocking read cannot be canceled.
fn spawn_stdin_reader(to: mpsc::Sender<Option<Vec<u8>>>) {
    std::thread::spawn(move || {
        let mut buffer = vec![0; 32 << 10];
        loop {
            match io::stdin().lock().read(&mut buffer) {
                Ok(0) | Err(_) => {
                    // Signal EOF.
                    let _ = to.blocking_send(None);
                    return;
                }
                Ok(count) => {
                    if to.blocking_send(Some(buffer[..count].to_vec())).is_err() {
                        return;
                    }
                }
            }
        }
    });
}

/// Handlers for the forwarded signals, with their names.
pub(super) type SignalHandlers = Vec<(&'static str, Signal)>;

impl Session<'_> {
    /// Starts catching signals for [`Self::run`]. A signal that arrives during startup is
    /// delivered once the container runs.
    pub(super) fn catch_signals(&self) -> io::Result<SignalHandlers> {
        // With a TTY, keystrokes signal the container's process, and signals sent to `ctl` are not
        // forwarded.
        let passed = FORWARDED_SIGNALS.iter().filter(|_| self.signals_to.is_some() && !self.tty);
        passed.map(|&(name, number)| Ok((name, signal(SignalKind::from_raw(number))?))).collect()
    }

    /// Relays the streams until the process exits or the user detaches. A container session
    /// reattaches after an agent restart; an exec terminates with its connection.
    pub(super) async fn run(
        &self,
        client: &Client,
        mut output: Streaming<AttachResponse>,
        input: mpsc::Sender<Input>,
        caught: SignalHandlers,
        mut output_tracker: Option<OutputTracker<'_>>,
    ) -> anyhow::Result<SessionEnd> {
        let input = InputSender(Mutex::new(input));
        let mut raw_mode = match self.tty && self.stdin && terminal::is_terminal() {
            true => Some(RawMode::enter()?),
            false => None,
        };

        let _signal_forwarders = self.forward_signals(client, caught);
        // Relay input concurrently so that a process that does not read stdin cannot block its
        // output.
        let mut detached = pin!(self.forward_input(&input, raw_mode.is_some()));
        let mut resize_error = pin!(self.forward_resizes(&input));

        let ended = loop {
            let event = tokio::select! {
                event = output.message() => event,
                () = &mut detached => break SessionEnd::Detached,
                error = &mut resize_error => return Err(error.into()),
            };

            match event {
                Ok(Some(event)) => match event.part {
                    None if !event.warnings.is_empty() => {
                        // Raw mode does not return the cursor after a line.
                        let was_raw = raw_mode.take().is_some();
                        output::warnings(&event.warnings);
                        raw_mode = was_raw.then(RawMode::enter).transpose()?;
                    }
                    Some(Part::Stdout(bytes)) => {
                        self.show(LogStream::Stdout, &bytes, &mut output_tracker)?
                    }
                    Some(Part::Stderr(bytes)) => {
                        self.show(LogStream::Stderr, &bytes, &mut output_tracker)?
                    }
                    Some(Part::Exited(code)) => break SessionEnd::Exited(code),
                    Some(Part::StartFailure(failure)) => {
                        drop(raw_mode);
                        output::note(format!("error: {}", failure.message));
                        return Ok(SessionEnd::Failed(failure.exit_code));
                    }
                    Some(Part::Exec(_)) | None => {}
                },
                Err(status) if self.is_fatal(&status) => return Err(status.into()),
                // Unlike a lost connection, a status from the agent has no source.
                Err(status)
                    if output_tracker.is_none() && std::error::Error::source(&status).is_none() =>
                {
                    bail!("the agent terminated the command: {}", status.message())
                }
                Ok(None) | Err(_) => {
                    let Some(tracker) = &mut output_tracker else {
                        bail!("the agent closed the connection, which terminated the command")
                    };
                    self.warn_of_lost_input();

                    let mut containers = client.containers.clone();
                    let reattached = tokio::select! {
                        result = tracker.reattach(&mut containers, self.stdin, self.tty) => result?,
                        () = &mut detached => break SessionEnd::Detached,
                    };
                    match reattached {
                        Reattached::Streams(streams, sender) => {
                            output = *streams;
                            input.replace(sender);
                        }
                        Reattached::Exited(code) => break SessionEnd::Exited(code),
                    }
                }
            }
        };

        drop(raw_mode);
        if matches!(ended, SessionEnd::Detached) && self.exec > 0 {
            // An exec is hung up if the client disconnects without detaching. The agent closes the
            // stream to acknowledge.
            input.send(Input::Detach).await;
            let acknowledged = async { while let Ok(Some(_)) = output.message().await {} };
            let _ = tokio::time::timeout(DETACH_TIMEOUT, acknowledged).await;
        }
        Ok(ended)
    }

    /// Writes the container's output, if its stream is shown, and records it for a reattachment.
    fn show(
        &self,
        stream: LogStream,
        bytes: &[u8],
        tracker: &mut Option<OutputTracker<'_>>,
    ) -> io::Result<()> {
        let [shows_stdout, shows_stderr] = self.shown;
        match stream {
            LogStream::Stdout if shows_stdout => write(&mut io::stdout(), bytes)?,
            LogStream::Stderr if shows_stderr => write(&mut io::stderr(), bytes)?,
            _ => {}
        }
        if let Some(tracker) = tracker {
            tracker.record(stream, bytes);
        }
        Ok(())
    }

    /// Returns whether a stream error ends the session instead of causing a reattachment.
    fn is_fatal(&self, status: &Status) -> bool {
        // The agent is running but lost output. Fail, because the log cannot guarantee complete
        // output.
        let has_lost_output = status.code() == Code::DataLoss && !self.tty;
        !should_reconnect(status) || has_lost_output
    }

    fn warn_of_lost_input(&self) {
        if self.stdin && !self.tty {
            output::note(
                "warning: the agent stopped; further standard input will not reach the container",
            );
        }
    }

    /// Forwards signals to the container until the returned set is dropped.
    fn forward_signals(&self, client: &Client, caught: SignalHandlers) -> JoinSet<()> {
        let mut forwarders = JoinSet::new();
        for (name, mut signals) in caught {
            let mut containers = client.containers.clone();
            let request = KillContainerRequest {
                container: self.signals_to.unwrap_or_default().to_owned(),
                signal: name.to_owned(),
                exec: self.exec,
            };
            forwarders.spawn(async move {
                while signals.recv().await.is_some() {
                    // The process may have just exited.
                    let _ = containers.kill_container(request.clone()).await;
                }
            });
        }
        forwarders
    }

    /// Forwards stdin. Returns only when the user detaches.
    async fn forward_input(&self, input: &InputSender, detachable: bool) {
        if !self.stdin {
            return pending().await;
        }
        let (stdin_sender, mut stdin_chunks) = mpsc::channel(4);
        spawn_stdin_reader(stdin_sender);
        let mut detach = Detector::new(self.detach_keys);

        while let Some(bytes) = stdin_chunks.recv().await.flatten() {
            let (passed, is_detached) =
                if detachable { detach.filter(&bytes) } else { (bytes, false) };
            if !passed.is_empty() {
                input.send(Input::Data(passed)).await;
            }
            if is_detached {
                return;
            }
        }

        input.send(Input::Close).await;
        pending().await
    }

    /// Forwards terminal size changes. Returns only on error.
    async fn forward_resizes(&self, input: &InputSender) -> io::Error {
        if !self.tty {
            return pending().await;
        }
        let mut changes = match signal(SignalKind::from_raw(SIGWINCH)) {
            Ok(changes) => changes,
            Err(error) => return error,
        };
        loop {
            // Also send the size immediately, since it may have changed after the start request.
            if let Some(size) = terminal::size() {
                input.send(Input::Resize(size)).await;
            }
            changes.recv().await;
        }
    }
}

fn write(to: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    to.write_all(bytes)?;
    to.flush()
}

/// Checks that stdin is a terminal if both `-i` and `-t` are set.
pub(super) fn check_terminal(stdin: bool, tty: bool) -> anyhow::Result<()> {
    if stdin && tty && !io::stdin().is_terminal() {
        bail!("the input device is not a terminal; omit -t");
    }
    Ok(())
}
