//! Runs restic in a helper container with one repository and at most one volume.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use shoal_findings::program::{Installed, RESTIC};
use shoal_proto::v1::BackupSecrets;
use shoal_proto::volume::recovery_key::{KEY_DIRECTORY_PREFIX, VOLUME_REPOSITORIES};
use shoal_proto::volume::wal;
use shoal_runtime::ConsoleEvent;

use super::locks::LocalLocks;
use super::refused_labels::RefusedLabels;
use super::watchdog::Watchdog;
use super::{BackupError, secrets};
use crate::helper::scratch::Scratch;
use crate::helper::{HelperCommand, HelperProcess, MountAccess};
use crate::host::memory_limits::{Helper, MemoryLimit};
use crate::node::Node;

/// The capabilities to read and create any file. `DAC_READ_SEARCH` is absent because
/// open_by_handle_at(2) would reach files outside the container.
const CAPABILITIES: &[&str] = &["CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "MKNOD", "SETFCAP"];
const PROXY_VARIABLES: [&str; 6] =
    ["HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "http_proxy", "https_proxy", "no_proxy"];
/// The container path of a repository in a host directory.
const REPOSITORY_DIR: &str = "/repository";
/// How long a command that transfers little may make no progress.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long any other command may make no progress. A slow link needs time to drain the socket
/// buffers.
const STALL_TIMEOUT: Duration = Duration::from_secs(90);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// restic's exit code for errors that have no code of their own.
pub(super) const EXIT_FAILURE: i32 = 1;
/// The exit code of a Go program whose runtime has failed.
const EXIT_GO_FATAL: i32 = 2;
/// restic's exit codes since 0.17.1 for a repository that it cannot open.
const EXIT_NO_REPOSITORY: i32 = 10;
const EXIT_LOCKED: i32 = 11;
const EXIT_WRONG_PASSWORD: i32 = 12;
/// The start of restic's message that it will ask for the repository's configuration again.
const CONFIG_RETRY: &str = "Stat(<config/>) returned error, retrying";
/// Part of the S3 error `NoSuchBucket`.
const NO_BUCKET: &str = "bucket does not exist";
/// Parts of the S3 errors `SignatureDoesNotMatch` and `InvalidAccessKeyId`, and Cloudflare R2's
/// answer to an unknown or expired key.
const WRONG_CREDENTIALS: [&str; 3] =
    ["does not match the signature you provided", "does not exist in our records", "Unauthorized"];
/// The answers to a `HEAD` request that is signed for another region. They have no body.
const WRONG_REGION: [&str; 2] = ["400 Bad Request", "301 Moved Permanently"];
/// Parts of Go's messages for a refused mapping. Go grows its heap within reserved address space,
/// which can exceed `RLIMIT_DATA` without an error. The next mapping fails instead, and in a restic
/// that is linked to libc, that may be the stack of a new thread.
const FAILED_ALLOCATION: [&str; 3] =
    ["out of memory", "runtime: cannot allocate memory", "pthread_create failed"];
/// The commands that do not load the repository's index.
const QUERIES: [&str; 6] = ["cat", "init", "key", "list", "snapshots", "unlock"];
/// The share of a core for `restic init` if the password needs no stretching. restic has no option
/// for the cost of its key derivation, but calibrates it to take half a second during `init`.
const CALIBRATION_CPU_PERCENT: u8 = 10;
/// Allowance for thread stacks and for heap that Go has released but keeps mapped.
const UNUSED_MAPPING_BYTES: u64 = 1 << 30;
const MAX_STDOUT_BYTES: usize = 32 << 20;
const MAX_STDERR_BYTES: usize = 16 << 10;
/// Number of characters to report from each end of restic's standard error.
const MAX_LINE_CHARS: usize = 400;

/// An additional host directory, with its path in the container.
pub(super) type Files<'a> = Option<(&'a Path, &'a str, MountAccess)>;

/// The restic program, configured for one repository.
pub(super) struct Restic<'a> {
    pub(super) node: &'a Node,
    pub(super) program: Installed,
    pub(super) location: String,
    access: MountAccess,
    secrets: Vec<(String, String)>,
    has_random_password: bool,
    pub(super) scratch: Scratch,
    pub(super) local: Arc<LocalLocks>,
    /// Repositories of this volume under replaced recovery keys, oldest first.
    pub(super) earlier: Vec<Self>,
}

/// The result of a restic command.
pub(super) struct Output {
    command: String,
    /// The exit code, which is 128 + N if signal N killed restic.
    pub(super) code: i32,
    pub(super) stdout: String,
    /// A one-line summary of standard error.
    pub(super) message: String,
    /// Whether restic wrote to standard error. It may do so and still exit with 0.
    pub(super) has_warnings: bool,
    /// Whether restic failed only because it may not set or remove `security.*` attributes.
    pub(super) failed_only_on_labels: bool,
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

        let mut earlier = Vec::new();
        for repository in &secrets.earlier {
            let secrets = BackupSecrets {
                password: repository.password.clone(),
                credentials: secrets.credentials.clone(),
                earlier: Vec::new(),
            };
            earlier.push(Self::new(node, &repository.location, &secrets, access)?);
        }

        Ok(Self {
            node,
            program: RESTIC.find()?,
            location: location.to_owned(),
            access,
            secrets: secrets::variables(secrets)?,
            has_random_password: secrets::is_random_key(&secrets.password),
            scratch: Scratch::new(&node.data_dir),
            local: LocalLocks::of(location),
            earlier,
        })
    }

    /// Returns the repository's host directory, or `None` if it is remote.
    fn dir(&self) -> Option<&Path> {
        Some(Path::new(&self.location)).filter(|path| path.is_absolute())
    }

    /// Creates the repository. restic never overwrites a repository.
    pub(super) async fn init(&self) -> Result<(), BackupError> {
        let _writer = self.local.writer.lock().await;
        if let Some(dir) = self.dir() {
            Self::create_dir(dir).await?;
        }
        self.run(&["init"]).await.map(drop)
    }

    /// Creates `dir`, and the directories of a key and of all volumes above it. Does not create the
    /// operator's location, which may be on a disk that is not mounted.
    async fn create_dir(dir: &Path) -> Result<(), BackupError> {
        // The repository of a database's log is inside that of its volume.
        let own = if dir.ends_with(wal::REPOSITORY_DIR) { 2 } else { 1 };
        let parents = dir.ancestors().skip(own).take_while(|parent| groups_repositories(parent));
        let missing: Vec<&Path> = dir.ancestors().take(own).chain(parents).collect();
        for dir in missing.into_iter().rev() {
            Self::create_one_dir(dir).await?;
        }
        Ok(())
    }

    async fn create_one_dir(dir: &Path) -> Result<(), BackupError> {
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

    /// Returns the host directory that restic sees as [`super::METADATA_DIR`].
    pub(super) fn metadata_dir(&self) -> Result<PathBuf, BackupError> {
        Ok(self.scratch.subdir("metadata")?)
    }

    /// Runs a command that needs only the repository, and returns its standard output.
    pub(super) async fn run(&self, args: &[&str]) -> Result<String, BackupError> {
        self.output(args, None).await?.success()
    }

    /// Runs a command. Fails if it cannot open the repository or stops making progress.
    pub(super) fn output<'b>(
        &'b self,
        args: &'b [&'b str],
        files: Files<'b>,
    ) -> BoxFuture<'b, Result<Output, BackupError>> {
        Box::pin(async move {
            let name = args.first().copied().unwrap_or_default();
            // A directory may be on a network filesystem that hangs.
            if let Some(dir) = self.dir().filter(|_| name != "init") {
                let is_missing = tokio::time::timeout(CONNECT_TIMEOUT, is_uninitialized(dir)).await;
                if is_missing.map_err(|_| self.unreachable(&[], CONNECT_TIMEOUT))? {
                    return Err(BackupError::NoRepository { location: self.location.clone() });
                }
            }
            let mut command = self.command(args)?;
            command
                .mounts
                .extend(files.map(|(dir, path, access)| (dir.into(), path.into(), access)));
            let done = self.watch(name, HelperProcess::start(self.node, command).await?).await?;
            match open_error(&done, &self.location) {
                Some(error) => Err(error),
                None => Ok(done),
            }
        })
    }

    /// Collects the output of a command until it exits or stalls.
    async fn watch(&self, name: &str, mut process: HelperProcess) -> Result<Output, BackupError> {
        let is_short_command = matches!(name, "snapshots" | "init");
        let limit = if is_short_command { CONNECT_TIMEOUT } else { STALL_TIMEOUT };
        let start = Instant::now();
        let meter = process.meter();
        let mut watchdog = Watchdog::default();
        let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);

        let mut stdout = Vec::new();
        let mut stderr = Vec::new();
        let mut allocation_failed = false;
        let mut refused_labels = RefusedLabels::default();

        let status = loop {
            let stalled = async {
                loop {
                    ticks.tick().await;
                    // Without counters, only the short commands have a limit.
                    let activity = meter().or(is_short_command.then(Default::default));
                    if watchdog.idle_time(start.elapsed(), activity) >= limit {
                        break;
                    }
                }
            };
            let event = tokio::select! {
                event = process.next() => event?,
                () = stalled => return Err(self.unreachable(&stderr, limit)),
            };

            match event {
                ConsoleEvent::Stdout(data) => keep_tail(&mut stdout, data, MAX_STDOUT_BYTES),
                ConsoleEvent::Stderr(data) => {
                    let text = String::from_utf8_lossy(&data);
                    if let Some(error) = self.rejection(&text) {
                        return Err(error);
                    }
                    // `restic check` also prints retries for damaged files. Let it finish, so that
                    // it reports the damage.
                    if name != "check" && watchdog.is_refused(start.elapsed(), &text) {
                        let message = self.summary(&stderr).unwrap_or_default();
                        return Err(BackupError::Refused {
                            location: self.location.clone(),
                            message,
                        });
                    }
                    // Go's stack traces would push this message out of the tail.
                    allocation_failed |= reports_failed_allocation(&text);
                    refused_labels.read(&data);
                    keep_tail(&mut stderr, data, MAX_STDERR_BYTES);
                }
                ConsoleEvent::Exited(status) => break status,
            }
        };

        let code = status.code;
        let was_killed = status.oom_killed && code != 0;
        let has_given_up = allocation_failed && code == EXIT_GO_FATAL;
        if was_killed || has_given_up {
            return Err(self.out_of_memory(name));
        }

        Ok(Output {
            command: name.to_owned(),
            code,
            stdout: String::from_utf8_lossy(&stdout).into_owned(),
            message: self.summary(&stderr).unwrap_or_else(|| format!("exit code {code}")),
            has_warnings: !stderr.is_empty(),
            failed_only_on_labels: code == EXIT_FAILURE && refused_labels.are_the_only_errors(),
        })
    }

    /// Returns the error for a server's final answer to restic's first request. Current releases
    /// repeat that request for minutes.
    fn rejection(&self, stderr: &str) -> Option<BackupError> {
        let line = stderr.lines().find(|line| line.starts_with(CONFIG_RETRY))?;
        let location = self.location.clone();
        if line.contains(NO_BUCKET) {
            return Some(BackupError::NoRepository { location });
        }

        let message = self.summary(line.rsplit(": ").next()?.as_bytes())?;
        let is_final = WRONG_CREDENTIALS.iter().any(|text| line.contains(text));
        is_final.then_some(BackupError::Unreachable { location, message })
    }

    fn out_of_memory(&self, command: &str) -> BackupError {
        BackupError::OutOfMemory {
            location: self.location.clone(),
            command: command.to_owned(),
            node: self.node.name.clone(),
            limit: self.memory_limit(command),
        }
    }

    /// Returns the memory limit of the command `name`. Anyone who can write to the repository
    /// controls how much restic allocates, for example with the scrypt parameters of a key file.
    fn memory_limit(&self, name: &str) -> MemoryLimit {
        let is_query = QUERIES.contains(&name);
        let helper = if is_query { Helper::ResticQuery } else { Helper::ResticTransfer };
        self.node.memory_limits.helper(helper)
    }

    fn summary(&self, stderr: &[u8]) -> Option<String> {
        let summary = summarize(&String::from_utf8_lossy(stderr), &self.secrets)?;
        let region = self.secrets.iter().find(|(name, _)| name == "AWS_DEFAULT_REGION");
        Some(match region.filter(|_| WRONG_REGION.iter().any(|text| summary.contains(text))) {
            Some((_, region)) => format!("{summary}; check that the bucket's region is {region}"),
            None => summary,
        })
    }

    fn unreachable(&self, stderr: &[u8], waited: Duration) -> BackupError {
        let message = self.summary(stderr).unwrap_or_else(|| format!("no response for {waited:?}"));
        BackupError::Unreachable { location: self.location.clone(), message }
    }

    /// Creates the scratch directories, and returns the helper command that runs restic with
    /// `args`.
    fn command(&self, args: &[&str]) -> Result<HelperCommand, BackupError> {
        // `restic check` needs an existing cache directory.
        self.scratch.subdir("tmp/cache")?;
        let mut mounts = vec![(self.scratch.subdir("tmp")?, "/tmp".into(), MountAccess::Write)];
        mounts.push((self.metadata_dir()?, super::METADATA_DIR.into(), MountAccess::Write));
        mounts.extend(self.dir().map(|dir| (dir.into(), REPOSITORY_DIR.into(), self.access)));
        let repository = if self.dir().is_some() { REPOSITORY_DIR } else { &self.location };

        let name = args.first().copied().unwrap_or_default();
        let creates_cheap_key = name == "init" && self.has_random_password;
        let max_memory = self.memory_limit(name);
        // Without a soft limit, Go lets the heap grow to twice the live data before it collects.
        let soft_limit = (max_memory.bytes / 4 * 3).to_string();
        let settings = [
            ("RESTIC_REPOSITORY", repository),
            ("RESTIC_CACHE_DIR", "/tmp/cache"),
            // The root is read-only, so no ~/.aws/credentials can appear.
            ("HOME", "/"),
            // The container has none of glibc's resolver modules.
            ("GODEBUG", "netdns=go"),
            ("GOMEMLIMIT", soft_limit.as_str()),
            ("USER", "root"),
        ];
        let mut env = self.secrets.clone();
        env.extend(settings.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let inherit = |name: &str| Some((name.to_owned(), std::env::var(name).ok()?));
        env.extend(PROXY_VARIABLES.into_iter().filter_map(inherit));
        Ok(HelperCommand {
            program: self.program.path.clone(),
            args: args.iter().map(|&arg| arg.to_owned()).collect(),
            env,
            mounts,
            max_memory: Some(max_memory),
            max_cpu_percent: creates_cheap_key.then_some(CALIBRATION_CPU_PERCENT),
            unused_mapping_bytes: UNUSED_MAPPING_BYTES,
            capabilities: CAPABILITIES,
            has_network: self.dir().is_none(),
            ..HelperCommand::default()
        })
    }
}

/// Returns why a command could not open the repository, if that is why it failed. restic has exit
/// codes for these errors only since 0.17.1, so the messages of the earlier releases are matched.
fn open_error(done: &Output, location: &str) -> Option<BackupError> {
    let says = |text: &str| done.code == EXIT_FAILURE && done.message.contains(text);
    let has_no_config = says("unable to open config file");
    let is_absent = has_no_config && (says("key does not exist") || says(NO_BUCKET));
    let location = location.to_owned();
    let message = done.message.clone();

    if done.code == EXIT_NO_REPOSITORY || is_absent {
        Some(BackupError::NoRepository { location })
    } else if done.code == EXIT_LOCKED || says("already locked") {
        Some(BackupError::Locked(message))
    } else if done.code == EXIT_WRONG_PASSWORD || says("wrong password or no key found") {
        Some(BackupError::WrongPassword { location })
    } else if says("no credentials found") {
        Some(BackupError::NoCredentials { location })
    } else {
        has_no_config.then_some(BackupError::Unreachable { location, message })
    }
}

/// Returns whether `dir` is the directory of a recovery key or of all volumes.
fn groups_repositories(dir: &Path) -> bool {
    let name = dir.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    name == VOLUME_REPOSITORIES || name.starts_with(KEY_DIRECTORY_PREFIX)
}

/// Returns whether Go's runtime reports that the kernel has refused it memory.
fn reports_failed_allocation(stderr: &str) -> bool {
    FAILED_ALLOCATION.iter().any(|text| stderr.contains(text))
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
    let decoded = stderr.lines().map(decode_error).collect::<Vec<_>>().join("\n");
    let masked = keys.fold(decoded, |text, (_, value)| text.replace(value, "***"));
    let mut lines = masked.lines().map(str::trim).filter(|line| !line.is_empty());
    let shown = [Some(lines.next()?), lines.rfind(|line| line.contains("Fatal: "))];
    let shorten =
        |line: &str| line.trim_start_matches("Fatal: ").chars().take(MAX_LINE_CHARS).collect();
    Some(shown.into_iter().flatten().map(shorten).collect::<Vec<String>>().join("; "))
}

/// Returns the text of a line of error output. With `--json`, restic may encode it as an object.
fn decode_error(line: &str) -> String {
    let json: serde_json::Value = serde_json::from_str(line).unwrap_or_default();
    let message = json["message"].as_str().or(json["error"]["message"].as_str()).unwrap_or(line);
    match json["item"].as_str().filter(|item| !message.contains(item)) {
        Some(item) => format!("{item}: {message}"),
        None => message.to_owned(),
    }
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
        let json = r#"{"message_type":"error","error":{"message":"denied"},"item":"/data/x"}
{"message_type":"exit_error","code":1,"message":"Fatal: bad key abc\nIs there a repository?"}"#;
        assert_eq!(summarize(json, &secrets).unwrap(), "/data/x: denied; bad key ***");
    }

    #[test]
    fn refused_heap_metadata_and_thread_stacks_are_failed_allocations() {
        for message in [
            "fatal error: runtime: out of memory\n",
            "fatal error: runtime: cannot allocate memory\n",
            "runtime/cgo: pthread_create failed: Resource temporarily unavailable\n",
        ] {
            assert!(reports_failed_allocation(message), "{message}");
        }
        assert!(!reports_failed_allocation("fatal error: concurrent map writes\n"));
    }
}
