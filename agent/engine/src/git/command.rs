//! Runs one command within limits on time, memory, output and disk space.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use shoal_files::free_space::{FreeSpaceGuard, has_free_space};
use shoal_files::truncate_text::excerpt;
use shoal_files::{SafeDir, Walk};
use shoal_findings::program::{GIT, find_in_path};
use shoal_runtime::ConsoleEvent;

use super::FetchError;
use crate::helper::{HelperCommand, HelperProcess};
use crate::host::memory_limits::Helper;
use crate::node::Node;

/// The container path of the bare repository.
pub(super) const REPOSITORY_DIR: &str = "/repository";
/// The container path of the directory that receives an archive.
pub(super) const OUTPUT_DIR: &str = "/output";
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a transfer may take for each GiB of the fetch limit.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a transfer may write nothing.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(100);
const MAX_OUTPUT_BYTES: usize = 8 << 20;
const MAX_STDERR_BYTES: usize = 16 << 10;
const MAX_REPORTED_LINES: usize = 3;
/// The exit code after SIGKILL, which the OOM killer sends.
const EXIT_KILLED: i32 = 137;

/// Keeps a fetch in one pack and starts no maintenance. Large files are streamed.
const SETTINGS: [&str; 7] = [
    "core.bigFileThreshold=16m",
    "core.deltaBaseCacheLimit=32m",
    "core.fsync=none",
    "fetch.unpackLimit=1",
    "gc.auto=0",
    "maintenance.auto=false",
    "pack.threads=1",
];

/// The kind of a command, which determines its limits.
#[derive(Clone, Copy)]
pub(super) enum Limits<'a> {
    /// The command is short and writes no files.
    Query,
    /// The command adds to `dir` what `budget` has left.
    Transfer { dir: &'a Path, budget: Budget },
}

/// A source's fetch limit, and how much of it a sync has used. Both are in bytes.
#[derive(Clone, Copy)]
pub(super) struct Budget {
    pub(super) limit: u64,
    used: u64,
}

impl Budget {
    pub(super) fn new(limit: u64) -> Self {
        Self { limit, used: 0 }
    }

    /// Fails if fewer than `bytes` are left.
    pub(super) fn check(self, bytes: u64) -> Result<(), FetchError> {
        match self.used.saturating_add(bytes) > self.limit {
            true => Err(FetchError::OverLimit(self.limit)),
            false => Ok(()),
        }
    }

    pub(super) fn spend(&mut self, bytes: u64) -> Result<(), FetchError> {
        self.check(bytes)?;
        self.used += bytes;
        Ok(())
    }
}

pub(super) struct Output {
    pub(super) code: i32,
    pub(super) stdout: String,
    pub(super) stderr: String,
}

impl Output {
    /// Returns the first lines of standard error, which have the cause.
    pub(super) fn summary(&self) -> String {
        let lines = self.stderr.lines().map(|line| line.trim().trim_start_matches("fatal: "));
        // Git follows every SSH error with the same advice.
        let lines = lines.take_while(|line| !line.starts_with("Could not read from remote"));
        let lines = lines.filter(|line| !line.is_empty()).take(MAX_REPORTED_LINES);
        let text = lines.map(excerpt).collect::<Vec<_>>().join("; ");
        if text.is_empty() { format!("git exited with code {}", self.code) } else { text }
    }
}

pub(super) fn find(name: &'static str) -> Result<PathBuf, FetchError> {
    find_in_path(name).ok_or(FetchError::NotInstalled(name))
}

/// Returns a command that has no network, files or capabilities.
pub(super) fn program(name: &'static str, args: &[&str]) -> Result<HelperCommand, FetchError> {
    Ok(HelperCommand {
        program: find(name)?,
        args: args.iter().map(|&arg| arg.to_owned()).collect(),
        ..HelperCommand::default()
    })
}

pub(super) fn git(args: &[&str]) -> Result<HelperCommand, FetchError> {
    let settings = SETTINGS.map(|setting| ["-c", setting]);
    let mut command = program("git", &[settings.as_flattened(), args].concat())?;
    GIT.find()?;
    // Git runs its subcommands by name.
    let path = command.program.parent().unwrap_or(Path::new("/")).display().to_string();
    let env = [("PATH", path.as_str()), ("HOME", "/"), ("GIT_TERMINAL_PROMPT", "0")];
    command.env.extend(env.map(|(name, value)| (name.to_owned(), value.to_owned())));
    Ok(command)
}

/// Runs `command` until it exits or exceeds a limit.
pub(super) async fn run(
    node: &Node,
    mut command: HelperCommand,
    limits: Limits<'_>,
) -> Result<Output, FetchError> {
    let helper = match limits {
        Limits::Query => Helper::GitQuery,
        Limits::Transfer { .. } => Helper::GitTransfer,
    };
    let max_memory = node.memory_limits.helper(helper);
    command.max_memory = Some(max_memory);

    let output = within(node, limits, collect(node, command)).await?;
    // Git has the same exit code for all fatal errors.
    let lacks_memory = output.stderr.lines().any(|line| line.starts_with("fatal: Out of memory"));
    let has_given_up = output.code != 0 && lacks_memory;
    if output.code == EXIT_KILLED || has_given_up {
        return Err(FetchError::OutOfMemory(max_memory));
    }
    Ok(output)
}

/// Runs `work` until it ends, or exceeds a limit on time or disk space.
pub(super) async fn within<T>(
    node: &Node,
    limits: Limits<'_>,
    work: impl Future<Output = Result<T, FetchError>>,
) -> Result<T, FetchError> {
    let timeout = match limits {
        Limits::Query => QUERY_TIMEOUT,
        Limits::Transfer { budget, .. } => {
            let gibibytes = u32::try_from(budget.limit.div_ceil(1 << 30)).unwrap_or(u32::MAX);
            TRANSFER_TIMEOUT.saturating_mul(gibibytes)
        }
    };
    tokio::select! {
        result = work => result,
        Err(error) = watch_disk(node, limits) => Err(error),
        () = tokio::time::sleep(timeout) => Err(FetchError::Timeout(timeout)),
    }
}

async fn collect(node: &Node, command: HelperCommand) -> Result<Output, FetchError> {
    let mut process = HelperProcess::start(node, command).await?;
    let mut stdout = Vec::new();
    let mut stderr = Vec::new();
    let mut total = 0;
    let code = loop {
        let (buffer, data) = match process.next().await? {
            ConsoleEvent::Stdout(data) => (&mut stdout, data),
            ConsoleEvent::Stderr(data) => (&mut stderr, data),
            ConsoleEvent::Exited(status) => break status.code,
        };
        total += data.len();
        buffer.extend(data);
        stderr.truncate(MAX_STDERR_BYTES);
        if total > MAX_OUTPUT_BYTES {
            let max_bytes = MAX_OUTPUT_BYTES as u64;
            return Err(FetchError::TooLarge { resource: "refs and messages", max_bytes });
        }
    };
    let [stdout, stderr] = [stdout, stderr].map(|data| String::from_utf8_lossy(&data).into_owned());
    Ok(Output { code, stdout, stderr })
}

/// Fails when a transfer has written too much, has filled the disk or has stalled.
async fn watch_disk(node: &Node, limits: Limits<'_>) -> Result<(), FetchError> {
    let Limits::Transfer { dir, budget } = limits else { return Ok(()) };
    let initial = usage(dir).await?.bytes;
    let mut last = initial;
    let mut changed_at = Instant::now();
    loop {
        tokio::time::sleep(DISK_CHECK_INTERVAL).await;
        let bytes = usage(dir).await?.bytes;
        budget.check(bytes.saturating_sub(initial))?;
        let is_full = || rustix::fs::statvfs(dir).is_ok_and(|disk| !has_free_space(&disk));
        if is_full() {
            let reclaimed = node.images.reclaim_space().await;
            if reclaimed.is_err() || is_full() {
                return Err(FetchError::DiskFull);
            }
        }
        if bytes != last {
            last = bytes;
            changed_at = Instant::now();
        } else if changed_at.elapsed() > STALL_TIMEOUT {
            return Err(FetchError::Timeout(STALL_TIMEOUT));
        }
    }
}

/// The size of a directory tree.
#[derive(Clone, Copy, Default)]
pub(super) struct Usage {
    pub(super) bytes: u64,
    pub(super) files: u64,
}

pub(super) async fn usage(dir: &Path) -> io::Result<Usage> {
    let root = SafeDir::from_path(dir)?;
    let measure = move || {
        let (mut walk, mut usage) = (Walk::new(&root), Usage::default());
        loop {
            let size = match walk.next() {
                Ok(Some(entry)) => entry.stat.st_size.unsigned_abs(),
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                // Git renames its temporary files.
                Ok(None) | Err(_) => return Ok(usage),
            };
            usage.bytes = usage.bytes.saturating_add(size + FreeSpaceGuard::ENTRY_COST);
            usage.files += 1;
        }
    };
    shoal_spawn::blocking(measure).await.map_err(io::Error::other)?
}
