//! Attached to a container or an exec: this process's standard streams are its.

use std::future::pending;
use std::io::{self, IsTerminal, Read, Write};
use std::pin::pin;
use std::process::ExitCode;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::bail;
use shoal_proto::v1::attach_response::Part;
use shoal_proto::v1::{AttachResponse, KillContainerRequest, LogStream, TerminalSize};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::{Code, Streaming};

use super::reattach::{Attached, Back};
use super::terminal::{self, Raw};
use crate::client::Client;
use crate::stream_resume::is_over;
use crate::ui::output;

/// Signals that are passed on; what ends or stops this process alone is not.
const PASSED: [(&str, i32); 8] = [
    ("SIGHUP", 1),
    ("SIGINT", 2),
    ("SIGQUIT", 3),
    ("SIGUSR1", 10),
    ("SIGUSR2", 12),
    ("SIGTERM", 15),
    ("SIGCONT", 18),
    ("SIGURG", 23),
];
/// Docker's: Ctrl-P Ctrl-Q.
const DETACH_KEYS: &str = "ctrl-p,ctrl-q";
/// SIGWINCH
const WINDOW_CHANGED: i32 = 28;
/// For the word that the user has left.
const FAREWELL: Duration = Duration::from_secs(2);

/// What goes to the container.
pub(super) enum Input {
    Data(Vec<u8>),
    Close,
    Resize(TerminalSize),
    /// The user leaves with the detach keys.
    Detach,
}

/// How a session is held.
pub(super) struct Session<'a> {
    /// The container that this process's signals are passed on to, unless there is a terminal;
    /// none: they are not.
    pub(super) signals_to: Option<&'a str>,
    /// The exec in the container, as the agent calls it; 0: the container itself.
    pub(super) exec: u32,
    pub(super) stdin: bool,
    /// Whether what it writes on standard output and on standard error is shown.
    pub(super) shown: [bool; 2],
    pub(super) tty: bool,
    pub(super) detach_keys: &'a [u8],
}

/// Where input goes: to the agent that is there now.
struct Outlet(Mutex<mpsc::Sender<Input>>);

impl Outlet {
    fn now(&self) -> MutexGuard<'_, mpsc::Sender<Input>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn replace(&self, sender: mpsc::Sender<Input>) {
        *self.now() = sender;
    }

    /// What nobody takes is lost: the process has ended, or its agent has.
    async fn send(&self, input: Input) {
        let sender = self.now().clone();
        let _ = sender.send(input).await;
    }
}

/// How it ended.
pub(super) enum Ended {
    Exited(i32),
    Detached,
    /// It could not be started; with Docker's exit code.
    Failed(i32),
}

impl Ended {
    pub(super) fn code(&self) -> ExitCode {
        match self {
            Self::Detached => ExitCode::SUCCESS,
            Self::Exited(code) | Self::Failed(code) => {
                ExitCode::from(u8::try_from(*code).unwrap_or(255))
            }
        }
    }
}

/// `ctrl-p,ctrl-q`, `a,b`, `ctrl-@`; empty: the default.
pub(super) fn keys(text: &str) -> Result<Vec<u8>, String> {
    let text = if text.is_empty() { DETACH_KEYS } else { text };
    let key = |key: &str| match key.as_bytes() {
        [single] => Ok(*single),
        _ => match key.to_ascii_lowercase().strip_prefix("ctrl-").map(str::as_bytes) {
            Some([letter @ b'a'..=b'z']) => Ok(letter - b'a' + 1),
            Some(b"@") => Ok(0),
            Some(b"[") => Ok(27),
            Some(b"\\") => Ok(28),
            Some(b"]") => Ok(29),
            Some(b"^") => Ok(30),
            Some(b"_") => Ok(31),
            _ => Err(format!(
                "{key:?} is no key; write a letter, or ctrl- and one of a-z @ [ \\ ] ^ _"
            )),
        },
    };
    text.split(',').map(key).collect()
}

/// Finds the detach keys in what is typed. Keys that begin the sequence are held back until it is
/// clear that they don't.
struct Detach<'a> {
    keys: &'a [u8],
    matched: usize,
}

impl Detach<'_> {
    /// What to pass on, and whether the sequence was complete.
    fn filter(&mut self, typed: &[u8]) -> (Vec<u8>, bool) {
        let mut passed = Vec::with_capacity(typed.len());
        for &byte in typed {
            if byte == self.keys[self.matched] {
                self.matched += 1;
                if self.matched == self.keys.len() {
                    return (passed, true);
                }
                continue;
            }
            passed.extend_from_slice(&self.keys[..self.matched]);
            self.matched = usize::from(byte == self.keys[0]);
            if self.matched == 0 {
                passed.push(byte);
            }
        }
        (passed, false)
    }
}

/// Reads standard input on a thread of its own: such a read can't be given up.
fn read_input(to: mpsc::Sender<Option<Vec<u8>>>) {
    std::thread::spawn(move || {
        let mut buffer = vec![0; 32 << 10];
        loop {
            match io::stdin().lock().read(&mut buffer) {
                Ok(0) | Err(_) => {
                    // The end.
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

/// Signals to this process that are the container's, by their names.
pub(super) type Caught = Vec<(&'static str, Signal)>;

impl Session<'_> {
    /// From now on they are kept for [`Self::hold`]: one that comes while the container is being started
    /// reaches it when it runs.
    pub(super) fn catch_signals(&self) -> io::Result<Caught> {
        // At a terminal, keys are the way to send signals to the process; those to this one are its own.
        let passed = PASSED.iter().filter(|_| self.signals_to.is_some() && !self.tty);
        passed.map(|&(name, number)| Ok((name, signal(SignalKind::from_raw(number))?))).collect()
    }

    /// Carries the streams until the process ends or the user detaches. A container that is attached to is
    /// come back to when its agent is stopped; an exec ends with its connection.
    pub(super) async fn hold(
        &self,
        client: &Client,
        mut output: Streaming<AttachResponse>,
        input: mpsc::Sender<Input>,
        caught: Caught,
        mut attached: Option<Attached<'_>>,
    ) -> anyhow::Result<Ended> {
        let input = Outlet(Mutex::new(input));
        let raw = match self.tty && self.stdin && terminal::is_terminal() {
            true => Some(Raw::enter()?),
            false => None,
        };
        let _passing = self.pass_signals(client, caught);
        // Beside each other: what the process does not read must not keep its output from here.
        let mut typing = pin!(self.pass_input(&input, raw.is_some()));
        let mut sizing = pin!(self.pass_size(&input));
        let ended = loop {
            tokio::select! {
                event = output.message() => match (event, &mut attached) {
                    (Ok(Some(event)), attached) => match event.part {
                        Some(Part::Stdout(bytes)) => {
                            if self.shown[0] {
                                write(&mut io::stdout(), &bytes)?;
                            }
                            attached.iter_mut().for_each(|one| one.note(LogStream::Stdout, &bytes));
                        }
                        Some(Part::Stderr(bytes)) => {
                            if self.shown[1] {
                                write(&mut io::stderr(), &bytes)?;
                            }
                            attached.iter_mut().for_each(|one| one.note(LogStream::Stderr, &bytes));
                        }
                        Some(Part::Exited(code)) => break Ended::Exited(code),
                        Some(Part::StartFailure(failure)) => {
                            drop(raw);
                            output::note(format!("error: {}", failure.message));
                            return Ok(Ended::Failed(failure.exit_code));
                        }
                        Some(Part::Exec(_)) | None => {}
                    },
                    (Err(status), _) if !is_over(&status) => return Err(status.into()),
                    // The agent is there, and the log is no stand-in for what somebody takes for the whole output.
                    (Err(status), _) if status.code() == Code::DataLoss && !self.tty => {
                        return Err(status.into());
                    }
                    (Ok(None) | Err(_), Some(attached)) => {
                        if self.stdin && !self.tty {
                            output::note(
                                "warning: the agent was stopped; what comes on standard input since \
                                 then does not reach the container",
                            );
                        }
                        let mut containers = client.containers.clone();
                        let back = tokio::select! {
                            back = attached.come_back(&mut containers, self.stdin, self.tty) => back?,
                            () = &mut typing => break Ended::Detached,
                        };
                        match back {
                            Back::Streams(streams, sender) => {
                                output = *streams;
                                input.replace(sender);
                            }
                            Back::End(code) => break Ended::Exited(code),
                        }
                    }
                    (Ok(None) | Err(_), None) => {
                        bail!("the agent has ended the connection, and with it the command")
                    }
                },
                () = &mut typing => break Ended::Detached,
                error = &mut sizing => return Err(error.into()),
            }
        };
        drop(raw);
        if matches!(ended, Ended::Detached) && self.exec > 0 {
            // Left without a word, an exec hangs up. Its streams end when it has heard this.
            input.send(Input::Detach).await;
            let heard = async { while let Ok(Some(_)) = output.message().await {} };
            let _ = tokio::time::timeout(FAREWELL, heard).await;
        }
        Ok(ended)
    }

    /// Passes this process's signals on, until what it returns is dropped.
    fn pass_signals(&self, client: &Client, caught: Caught) -> JoinSet<()> {
        let mut passing = JoinSet::new();
        for (name, mut signals) in caught {
            let mut containers = client.containers.clone();
            let request = KillContainerRequest {
                container: self.signals_to.unwrap_or_default().to_owned(),
                signal: name.to_owned(),
                exec: self.exec,
            };
            passing.spawn(async move {
                while signals.recv().await.is_some() {
                    // It may have ended just now.
                    let _ = containers.kill_container(request.clone()).await;
                }
            });
        }
        passing
    }

    /// Ends when the user detaches, and never otherwise.
    async fn pass_input(&self, input: &Outlet, detachable: bool) {
        if !self.stdin {
            return pending().await;
        }
        let (typed, mut keyboard) = mpsc::channel(4);
        read_input(typed);
        let mut detach = Detach { keys: self.detach_keys, matched: 0 };
        while let Some(bytes) = keyboard.recv().await.flatten() {
            let (passed, done) = if detachable { detach.filter(&bytes) } else { (bytes, false) };
            if !passed.is_empty() {
                input.send(Input::Data(passed)).await;
            }
            if done {
                return;
            }
        }
        input.send(Input::Close).await;
        pending().await
    }

    /// Ends with an error alone.
    async fn pass_size(&self, input: &Outlet) -> io::Error {
        if !self.tty {
            return pending().await;
        }
        let mut changes = match signal(SignalKind::from_raw(WINDOW_CHANGED)) {
            Ok(changes) => changes,
            Err(error) => return error,
        };
        loop {
            // Also at once: it may have changed since the start was asked for.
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

/// Standard input and output are both terminals where one is asked for.
pub(super) fn check_terminal(stdin: bool, tty: bool) -> anyhow::Result<()> {
    if stdin && tty && !io::stdin().is_terminal() {
        bail!("the input device is not a terminal; leave -t out");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_as_docker_writes_them() {
        assert_eq!(keys("").unwrap(), [16, 17]);
        assert_eq!(keys("ctrl-a,b,ctrl-@").unwrap(), [1, b'b', 0]);
        assert!(keys("ctrl-1").is_err() && keys("ab").is_err());
    }

    #[test]
    fn the_sequence_is_found_and_nothing_else_is_lost() {
        let keys = [16, 17];
        let mut detach = Detach { keys: &keys, matched: 0 };
        assert_eq!(detach.filter(b"ab"), (b"ab".to_vec(), false));
        assert_eq!(detach.filter(&[b'a', 16]), (b"a".to_vec(), false));
        assert_eq!(detach.filter(b"b"), (vec![16, b'b'], false));
        assert_eq!(detach.filter(&[16, 16, 17, b'x']), (vec![16], true));
    }
}
