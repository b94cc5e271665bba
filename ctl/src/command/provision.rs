//! Installs Shoal on hosts, for `ctl node add` and `ctl cluster upgrade`.
//!
//! One SSH session runs a script as root. The script asks for its secret and its package on its
//! standard output, and only once it knows that it needs them. That output is untrusted.

mod installer;
mod release;
mod trust;

use std::fmt;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use anyhow::{Context, bail};
use shoal_rpc::client::SshTarget;

pub(super) use self::installer::{Installer, Package};
pub(super) use self::trust::TrustOptions;
use crate::ui::output;

/// The install script, whose functions the other scripts call.
const INSTALL_SCRIPT: &str = include_str!("../../../packaging/get-shoal.sh");
const FUNCTIONS: &str = include_str!("provision/functions.sh");
/// Runs its arguments as root.
const AS_ROOT: &str = r#"[ "$(id -u)" != 0 ] || exec "$@"
sudo -n true 2>/dev/null || { echo "error log in as root, or as a user who can use sudo without a password"; exit 1; }
exec sudo -n "$@""#;
/// A compromised host must not gain access to the user's keys or ports.
const SSH_OPTIONS: [&str; 4] =
    ["ServerAliveInterval=15", "ForwardAgent=no", "ForwardX11=no", "ClearAllForwardings=yes"];
/// The exit code with which `ssh` reports its own errors (ssh(1)).
const SSH_FAILURE_CODE: i32 = 255;
const MAX_OUTPUT_BYTES: u64 = 1 << 20;
/// Time to print the remaining errors. The background process of `ControlPersist` may keep their
/// pipe open after `ssh` has exited.
const STDERR_TIMEOUT: Duration = Duration::from_secs(1);

/// The way to run commands on a host.
#[derive(Debug, Clone)]
pub(super) enum Shell {
    /// The host is this machine.
    Local,
    /// A destination, with options in the format of `ssh_config(5)`.
    Ssh(SshTarget, Vec<String>),
}

impl Shell {
    fn command(&self, words: &[&str]) -> Command {
        let Self::Ssh(target, options) = self else {
            let mut command = Command::new(words[0]);
            command.args(&words[1..]);
            return command;
        };
        let options = options.iter().map(String::as_str).chain(SSH_OPTIONS);
        target.command(&options.flat_map(|option| ["-o", option]).collect::<Vec<_>>(), words)
    }
}

impl fmt::Display for Shell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local => f.write_str("this host"),
            Self::Ssh(target, _) => write!(f, "{target}"),
        }
    }
}

/// Error returned when `ssh` cannot connect or log in, or loses its connection.
#[derive(Debug, thiserror::Error)]
#[error("ssh failed ({0})")]
pub(super) struct SshFailed(std::process::ExitStatus);

/// A Bash script that uses `provision/functions.sh`.
pub(super) struct Script<'a> {
    pub(super) text: &'a str,
    pub(super) parameters: &'a [&'a str],
    /// A value that must not appear in the process list.
    pub(super) secret: &'a str,
    /// The name of the host in progress messages.
    pub(super) label: &'a str,
}

impl Script<'_> {
    /// Runs the script, and returns the node ID that it reports. `choose_package` receives the
    /// host's description for [`Installer::choose`].
    pub(super) fn run(
        &self,
        shell: &Shell,
        choose_package: &mut dyn FnMut(&str) -> anyhow::Result<Arc<Package>>,
    ) -> anyhow::Result<String> {
        let mut child = self.spawn(shell)?;
        let pipes = child.stdout.take().zip(child.stderr.take());
        let (replies, errors) = pipes.context("ssh has no output")?;
        let (done, printed) = mpsc::channel();
        std::thread::spawn(move || {
            lines(errors).for_each(output::note);
            done.send(())
        });

        let mut input = child.stdin.take();
        let mut outcome = None;
        let mut sent = Ok(());
        for line in lines(replies) {
            match (line.split_once(' '), &mut input) {
                (Some(("send", "secret")), Some(pipe)) => sent = writeln!(pipe, "{}", self.secret),
                (Some(("package", host)), Some(pipe)) => {
                    match choose_package(host) {
                        Ok(package) => {
                            let Package { extension, content } = &*package;
                            sent = writeln!(pipe, "{extension} {}", content.len())
                                .and_then(|()| pipe.write_all(content));
                        }
                        Err(error) => outcome = Some(Err(error)),
                    }
                    input = None;
                }
                (Some(("step", text)), _) => output::note(format!("{}: {text}", self.label)),
                (Some(("node", id)), _) if outcome.is_none() => outcome = Some(Ok(id.to_owned())),
                (Some(("error", text)), _) => {
                    outcome = Some(Err(anyhow::Error::msg(text.to_owned())));
                }
                // The user's shell profile may print anything.
                _ => {}
            }
        }

        drop(input);
        let status = child.wait()?;
        let _ = printed.recv_timeout(STDERR_TIMEOUT);
        if let Some(outcome) = outcome {
            return outcome;
        }

        if status.code() == Some(SSH_FAILURE_CODE) {
            bail!(SshFailed(status));
        }
        match sent {
            // Do not keep the cause: `main` takes a broken pipe for a closed standard output.
            Err(error) => bail!("cannot send the files: {error}"),
            Ok(()) => bail!("the installation script failed ({status})"),
        }
    }

    /// Starts the script as root, with all three standard streams piped.
    fn spawn(&self, shell: &Shell) -> anyhow::Result<Child> {
        let shared = INSTALL_SCRIPT.split_once("\nmain() {").context("invalid install script")?.0;
        let script = [shared, FUNCTIONS, self.text].concat();
        let words = ["sh", "-c", AS_ROOT, "sh", "bash", "-c", script.as_str(), "shoal-install"];

        let mut command = shell.command(&[&words[..], self.parameters].concat());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().context("cannot run ssh")
    }
}

fn lines(pipe: impl Read) -> impl Iterator<Item = String> {
    let lines = BufReader::new(pipe.take(MAX_OUTPUT_BYTES)).split(b'\n').map_while(Result::ok);
    lines.map(|line| String::from_utf8_lossy(&line).trim_end().to_owned())
}
