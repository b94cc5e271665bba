//! Runs restic in a helper container with one repository and at most one volume. Works with restic
//! 0.14 and later.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use shoal_proto::v1::BackupSecrets;
use shoal_runtime::ConsoleEvent;

use super::scratch::Scratch;
use super::{BackupError, locks, secrets};
use crate::helper::{self, HelperCommand, HelperError, HelperProcess, MountAccess};
use crate::node::Node;

/// The capabilities to read and create any file. `DAC_READ_SEARCH` is absent because
/// open_by_handle_at(2) would reach files outside the container.
const CAPABILITIES: &[&str] = &["CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "MKNOD", "SETFCAP"];
const PROXY_VARIABLES: [&str; 6] =
    ["HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "http_proxy", "https_proxy", "no_proxy"];
/// The container path of a repository in a host directory.
const REPOSITORY_DIR: &str = "/repository";
/// Timeout of the first request to a remote repository, which restic would retry for 15 minutes.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Exit code for a wrong password, since restic 0.17.1.
const EXIT_WRONG_PASSWORD: i32 = 12;
const MAX_STDOUT_BYTES: usize = 32 << 20;
const MAX_STDERR_BYTES: usize = 16 << 10;
/// Number of characters to report from each end of restic's standard error.
const MAX_LINE_CHARS: usize = 400;

/// The restic program, configured for one repository.
pub(super) struct Restic<'a> {
    pub(super) node: &'a Node,
    program: PathBuf,
    location: String,
    access: MountAccess,
    secrets: Vec<(String, String)>,
    pub(super) scratch: Scratch,
}

/// The result of a restic command.
pub(super) struct Output {
    command: String,
    /// The exit code, which is 128 + N if signal N killed restic.
    pub(super) code: i32,
    pub(super) stdout: String,
    /// A one-line summary of standard error.
    pub(super) message: String,
}

impl Output {
    /// Returns the standard output if the command succeeded.
    pub(super) fn success(self) -> Result<String, BackupError> {
        if self.code == 0 { Ok(self.stdout) } else { Err(self.into_error()) }
    }

    pub(super) fn into_error(self) -> BackupError {
        BackupError::Restic { command: self.command, message: self.message }
    }
}

impl<'a> Restic<'a> {
    /// Finds restic in `PATH`. `access` applies to a repository in a host directory.
    pub(super) fn new(
        node: &'a Node,
        location: &str,
        secrets: &BackupSecrets,
        access: MountAccess,
    ) -> Result<Self, BackupError> {
        // Other restic backends run further programs.
        if !location.starts_with('/') && !location.starts_with("s3:") {
            return Err(BackupError::Location);
        }
        Ok(Self {
            node,
            program: helper::find_program("restic").ok_or(BackupError::NotInstalled)?,
            location: location.to_owned(),
            access,
            secrets: secrets::variables(secrets)?,
            scratch: Scratch::new(&node.data_dir),
        })
    }

    /// Returns the repository's host directory, or `None` if it is remote.
    fn dir(&self) -> Option<&Path> {
        Some(Path::new(&self.location)).filter(|path| path.is_absolute())
    }

    /// Fails quickly if the repository is missing or unreachable.
    pub(super) async fn check_exists(&self) -> Result<(), BackupError> {
        match self.dir() {
            None => self.probe(&["cat", "config", "--no-lock"]).await?.success().map(drop),
            Some(dir) if is_uninitialized(dir).await => {
                Err(BackupError::NoRepository { location: self.location.clone() })
            }
            Some(_) => Ok(()),
        }
    }

    /// Removes the locks of dead processes, or creates the repository. Returns whether it is new.
    pub(super) async fn unlock_or_init(&self) -> Result<bool, BackupError> {
        if let Some(dir) = self.dir() {
            let is_new = is_uninitialized(dir).await;
            self.create_dir(dir).await?;
            match is_new {
                true => drop(self.run(&["init"]).await?),
                false => locks::remove_stale(self, &self.run(locks::LIST).await?).await?,
            }
            return Ok(is_new);
        }
        let open = self.probe(locks::LIST).await?;
        if matches!(open.code, 0 | EXIT_WRONG_PASSWORD) {
            return locks::remove_stale(self, &open.success()?).await.map(|()| false);
        }
        // Older versions have one exit code for all errors. `init` never overwrites a repository.
        let init = self.probe(&["init"]).await?;
        match init.code {
            0 => Ok(true),
            _ => Err(BackupError::OpenAndInit { open: open.message, init: init.message }),
        }
    }

    /// Creates `dir` but not its parent, which may be on a disk that is not mounted.
    async fn create_dir(&self, dir: &Path) -> Result<(), BackupError> {
        match tokio::fs::DirBuilder::new().mode(0o700).create(dir).await {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                Err(BackupError::NoDirectory { path: dir.parent().unwrap_or(dir).to_owned() })
            }
            created => {
                created.map_err(|source| BackupError::Write { path: dir.to_owned(), source })
            }
        }
    }

    async fn probe(&self, args: &[&str]) -> Result<Output, BackupError> {
        self.output(args, None, Some(CONNECT_TIMEOUT)).await
    }

    /// Runs a command that needs only the repository, and returns its standard output.
    pub(super) async fn run(&self, args: &[&str]) -> Result<String, BackupError> {
        self.output(args, None, None).await?.success()
    }

    /// Runs a command. `files` is an additional host directory, with its path in the container.
    /// After `timeout`, the repository counts as unreachable.
    pub(super) async fn output(
        &self,
        args: &[&str],
        files: Option<(&Path, &str, MountAccess)>,
        timeout: Option<Duration>,
    ) -> Result<Output, BackupError> {
        let mut command = self.command(args)?;
        command.mounts.extend(files.map(|(dir, path, access)| (dir.into(), path.into(), access)));
        let mut process = HelperProcess::start(self.node, command).await?;
        let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
        let finished = async {
            loop {
                match process.next().await? {
                    ConsoleEvent::Stdout(data) => keep_tail(&mut stdout, data, MAX_STDOUT_BYTES),
                    ConsoleEvent::Stderr(data) => keep_tail(&mut stderr, data, MAX_STDERR_BYTES),
                    ConsoleEvent::Exited(status) => return Ok::<_, HelperError>(status),
                }
            }
        };
        let finished = tokio::time::timeout(timeout.unwrap_or(Duration::MAX), finished).await;
        let message = summarize(&String::from_utf8_lossy(&stderr), &self.secrets);
        let Ok(finished) = finished else {
            let message = message.unwrap_or_else(|| "no response".to_owned());
            return Err(BackupError::Unreachable { location: self.location.clone(), message });
        };
        let status = finished?;
        Ok(Output {
            command: args.first().copied().unwrap_or_default().to_owned(),
            code: status.code,
            stdout: String::from_utf8_lossy(&stdout).into_owned(),
            message: message.unwrap_or_else(|| format!("exit code {}", status.code)),
        })
    }

    fn command(&self, args: &[&str]) -> Result<HelperCommand, BackupError> {
        let mut mounts = vec![(self.scratch.subdir("tmp")?, "/tmp".into(), MountAccess::Write)];
        mounts.extend(self.dir().map(|dir| (dir.into(), REPOSITORY_DIR.into(), self.access)));
        let repository = if self.dir().is_some() { REPOSITORY_DIR } else { &self.location };
        let settings = [
            ("RESTIC_REPOSITORY", repository),
            ("RESTIC_CACHE_DIR", "/tmp/cache"),
            // The root is read-only, so no ~/.aws/credentials can appear.
            ("HOME", "/"),
            // The container has none of glibc's resolver modules.
            ("GODEBUG", "netdns=go"),
            ("USER", "root"),
        ];
        let mut env = self.secrets.clone();
        env.extend(settings.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let inherit = |name: &str| Some((name.to_owned(), std::env::var(name).ok()?));
        env.extend(PROXY_VARIABLES.into_iter().filter_map(inherit));
        Ok(HelperCommand {
            program: self.program.clone(),
            args: args.iter().map(|&arg| arg.to_owned()).collect(),
            env,
            mounts,
            capabilities: CAPABILITIES,
            has_network: self.dir().is_none(),
        })
    }
}

async fn is_uninitialized(repository: &Path) -> bool {
    matches!(tokio::fs::try_exists(repository.join("config")).await, Ok(false))
}

/// Appends `data` to `tail`, and keeps the last `limit` bytes.
fn keep_tail(tail: &mut Vec<u8>, data: Vec<u8>, limit: usize) {
    tail.extend(data);
    tail.drain(..tail.len().saturating_sub(limit));
}

/// Returns the first line of restic's error output, which has the cause, and its fatal error. Masks
/// the S3 credentials, which a server can quote. The password is never sent or printed.
fn summarize(stderr: &str, secrets: &[(String, String)]) -> Option<String> {
    let is_key = |name: &str| name.contains("KEY") || name.contains("TOKEN");
    let keys = secrets.iter().filter(|(name, value)| is_key(name) && !value.is_empty());
    let masked = keys.fold(stderr.to_owned(), |text, (_, value)| text.replace(value, "***"));
    let mut lines = masked.lines().map(str::trim).filter(|line| !line.is_empty());
    let shown = [Some(lines.next()?), lines.rfind(|line| line.contains("Fatal: "))];
    let shorten =
        |line: &str| line.trim_start_matches("Fatal: ").chars().take(MAX_LINE_CHARS).collect();
    Some(shown.into_iter().flatten().map(shorten).collect::<Vec<String>>().join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_has_the_cause_and_no_credentials() {
        let secrets = [("AWS_ACCESS_KEY_ID".to_owned(), "abc".to_owned())];
        let stderr = "\nunknown key abc\nretrying\nFatal: cannot open\nIs there a repository?\n";
        assert_eq!(summarize(stderr, &secrets).unwrap(), "unknown key ***; cannot open");
        assert_eq!(summarize("\n", &secrets), None);
    }
}
