//! Runs programs that may block in the kernel, where they cannot be killed.
//!
//! A command can outlive both the wait for it and the agent. It therefore inherits a lock file as
//! its stdin, so that it cannot take effect after a later command.

use std::ffi::OsStr;
use std::fs::{File, TryLockError};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use super::error::{Error, at};
use super::status;

const TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for commands that may have to write out the page cache or replay a journal.
const FILESYSTEM_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs commands one after another.
pub(super) struct Runner {
    lock_path: Option<PathBuf>,
    timeout: Duration,
    /// The device whose suspension ends the wait for a command.
    minor: Option<u32>,
}

impl Runner {
    /// The runner for commands that concern no particular copy.
    pub(super) const HOST: Self = Self { lock_path: None, timeout: TIMEOUT, minor: None };

    /// Returns the runner for commands that configure the copy in `dir`.
    pub(super) fn for_device(dir: &Path) -> Self {
        Self { lock_path: Some(dir.join("device.lock")), timeout: TIMEOUT, minor: None }
    }

    /// Returns the runner for commands that do I/O on the device `minor`.
    pub(super) fn for_filesystem(dir: &Path, minor: u32) -> Self {
        let lock_path = Some(dir.join("filesystem.lock"));
        Self { lock_path, timeout: FILESYSTEM_TIMEOUT, minor: Some(minor) }
    }

    /// Runs `program` and returns its output.
    pub(super) fn run(&self, program: &'static str, args: &[&str]) -> Result<String, Error> {
        self.run_with_path(program, args, None, &[])
    }

    /// Runs `program` with `path` between the arguments `before` and `after`.
    pub(super) fn run_with_path(
        &self,
        program: &'static str,
        before: &[&str],
        path: Option<&Path>,
        after: &[&str],
    ) -> Result<String, Error> {
        let deadline = Instant::now() + self.timeout;
        let lock = self.lock(program, deadline)?;
        self.ensure_worth_waiting(program, deadline)?;

        let mut command = command(program, lock);
        command.args(before).args(path).args(after);
        let (sender, receiver) = mpsc::channel();
        // The thread reaps the process even if nothing waits for the result anymore.
        let wait = move || {
            let output = command.output();
            // Close this process's copy of the lock file before the next command can start.
            drop(command);
            let _ = sender.send(output);
        };
        std::thread::Builder::new().name(program.to_owned()).spawn(wait).map_err(at(program))?;

        loop {
            match receiver.recv_timeout(POLL_INTERVAL) {
                Ok(output) => return result(program, &output.map_err(at(program))?),
                Err(_) => self.ensure_worth_waiting(program, deadline)?,
            }
        }
    }

    /// Starts `program` without waiting for it. Its output goes to the files that `open_log` returns.
    /// Returns `None` if the previous command is still running.
    pub(super) fn spawn(
        &self,
        program: &'static str,
        args: &[&str],
        open_log: impl Fn() -> Option<File>,
    ) -> Result<Option<Child>, Error> {
        let lock = match self.lock(program, Instant::now()) {
            Err(Error::Timeout(_)) => return Ok(None),
            lock => lock?,
        };

        let log = || open_log().map_or_else(Stdio::null, Stdio::from);
        let child = command(program, lock).args(args).stdout(log()).stderr(log()).spawn();
        child.map(Some).map_err(at(program))
    }

    /// Waits until the previous command has exited. Returns `None` if the lock file is unusable,
    /// because a device must remain controllable after the host's disk has failed.
    fn lock(&self, program: &'static str, deadline: Instant) -> Result<Option<File>, Error> {
        let Some(path) = &self.lock_path else { return Ok(None) };
        let create =
            |_| File::options().read(true).append(true).create(true).mode(0o600).open(path);
        let Ok(file) = File::open(path).or_else(create) else { return Ok(None) };
        while let Err(TryLockError::WouldBlock) = file.try_lock() {
            self.ensure_worth_waiting(program, deadline)?;
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(Some(file))
    }

    /// Fails if the device is suspended or the deadline has passed.
    fn ensure_worth_waiting(&self, program: &'static str, deadline: Instant) -> Result<(), Error> {
        self.minor.map_or(Ok(()), status::ensure_running)?;
        if Instant::now() < deadline { Ok(()) } else { Err(Error::Timeout(program)) }
    }
}

fn command(program: &'static str, lock: Option<File>) -> Command {
    let mut command = Command::new(find_program(program).unwrap_or_else(|| program.into()));
    command.env("LC_ALL", "C").stdin(lock.map_or_else(Stdio::null, Stdio::from));
    command
}

fn result(program: &'static str, output: &Output) -> Result<String, Error> {
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
    }
    let text = String::from_utf8_lossy(&output.stderr);
    let words: Vec<&str> = text.split_whitespace().collect();
    let message = if words.is_empty() { output.status.to_string() } else { words.join(" ") };
    Err(Error::Command { program, message })
}

/// Looks for `name` in `PATH` and in the directories for system programs.
pub(super) fn find_program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let lists = [path.as_os_str(), OsStr::new("/usr/sbin:/sbin:/usr/bin:/bin")];
    let mut programs = lists.into_iter().flat_map(std::env::split_paths).map(|dir| dir.join(name));
    programs.find(|program| program.is_absolute() && program.is_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_has_the_error_output_but_not_the_arguments() {
        let failed = Runner::HOST.run("sh", &["-c", "printf 'no\\n disk\\n' >&2; false", "secret"]);
        assert_eq!(failed.unwrap_err().to_string(), "sh failed: no disk");
    }

    #[test]
    fn command_that_is_left_running_holds_back_later_commands() {
        let dir = tempfile::tempdir().unwrap();
        let (runner, fifo) = (Runner::for_device(dir.path()), dir.path().join("fifo"));
        runner.run_with_path("mkfifo", &[], Some(&fifo), &[]).unwrap();
        let orphan = "exec 3<&0; cat \"$0\" >/dev/null 2>&1 &";
        runner.run_with_path("sh", &["-c", orphan], Some(&fifo), &[]).unwrap();

        let blocked = Runner { timeout: POLL_INTERVAL, ..Runner::for_device(dir.path()) };
        let result = blocked.run("true", &[]);
        std::fs::write(&fifo, "").unwrap();
        assert!(matches!(result, Err(Error::Timeout("true"))), "{result:?}");
        assert_eq!(runner.run("echo", &["done"]).unwrap(), "done");
    }

    #[test]
    fn commands_run_without_a_usable_lock_file() {
        Runner::for_device(Path::new("/proc/missing")).run("true", &[]).unwrap();
    }
}
