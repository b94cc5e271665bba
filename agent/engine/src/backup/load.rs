//! Loads a dump into the new copy of a volume (docs/internals/backups.md#loading-dumps).
//!
//! The database runs in a temporary container that has no network and can write to no current data.
//! A load that fails or is canceled therefore changes nothing.

mod database;
mod mounts;
mod readiness;

use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use shoal_proto::api::time::std_duration;
use shoal_proto::v1::{BackupDump, BackupPolicy, DumpLoader};
use shoal_runtime::{
    ConsoleEvent, ConsoleInput, ConsoleReader, ConsoleWriter, ExecMode, ExecRequest,
};
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

use super::save::DEFAULT_TIMEOUT;
use super::{BackupError, until_disk_full};
use crate::container::send_signal;
use crate::node::Node;
pub(super) use database::DataOwner;
use database::Database;

/// Maximum bytes to keep from the end of a process's output.
const MAX_OUTPUT_BYTES: usize = 600;
const CHUNK_BYTES: usize = 64 << 10;
/// Time for the database to write out what it has loaded, unless its grace period is longer.
const STOP_TIMEOUT: Duration = Duration::from_secs(300);

/// The volumes of a restore.
#[derive(Clone)]
pub(crate) struct Staged {
    /// The volume that receives the dump. Its directory must be empty.
    pub(crate) target: String,
    /// The directories of the new copies, by volume name.
    pub(crate) dirs: BTreeMap<String, PathBuf>,
}

/// Starts the database, passes `dump` to the policy's `load` command, and stops the database.
/// Returns a warning with the command's error output, if any.
pub(crate) async fn load(
    node: &Node,
    (policy, loader): (&BackupPolicy, DumpLoader),
    staged: Staged,
    dump: File,
) -> Result<Option<String>, BackupError> {
    let volume = staged.target.clone();
    let command = policy.load.clone().unwrap_or_default();
    let dir = staged.dirs.get(&volume).cloned().unwrap_or_default();
    let limit = policy.timeout.as_ref().map_or(DEFAULT_TIMEOUT, std_duration);
    let work = async {
        let started = Database::start(node, loader, staged, None).await;
        let (database, output) = started.context("the database did not start")?;
        run(&database, output, &command, dump).await
    };
    let errors = tokio::select! {
        done = timeout(limit, work) => done.map_err(|_| BackupError::Timeout(limit))?,
        () = until_disk_full(&dir) => return Err(BackupError::DiskFull),
    };
    let errors =
        errors.map_err(|error| BackupError::Load { volume, reason: format!("{error:#}") })?;
    Ok(warning(&errors))
}

/// Runs the loader's command on the staged volumes as their `owner`, and describes how it has ended.
pub(super) async fn run_to_end(
    node: &Node,
    loader: DumpLoader,
    staged: Staged,
    owner: DataOwner,
) -> anyhow::Result<String> {
    let started = Database::start(node, loader, staged, Some(owner)).await;
    let (database, output) = started.context("the database did not start")?;
    let with_stdout = true;
    let (code, output) = wait(&database, output, with_stdout).await?;
    Ok(failure(code, &output))
}

/// Returns a warning with the unexpected `errors` of a load command that has succeeded.
fn warning(errors: &str) -> Option<String> {
    let unexpected = errors.lines().filter(|line| !is_initial_object(line));
    let text = unexpected.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ");
    (!text.is_empty()).then(|| format!("the load command succeeded, but reported:\n{text}"))
}

/// Returns whether `line` is PostgreSQL's error about a role or database that the image has created
/// in the empty volume. A `pg_dumpall` script creates them again (PostgreSQL manual, pg_dumpall,
/// "Notes").
fn is_initial_object(line: &str) -> bool {
    let Some((_, message)) = line.split_once("ERROR:") else { return false };
    let words: Vec<&str> = message.split_whitespace().collect();
    matches!(words[..], ["role" | "database", _, "already", "exists"])
}

/// Loads the dump once the database is ready, and stops the database. Returns the end of the load
/// command's error output.
async fn run(
    database: &Database,
    output: ConsoleReader,
    command: &BackupDump,
    dump: File,
) -> anyhow::Result<String> {
    let with_stdout = true;
    let mut exited = std::pin::pin!(wait(database, output, with_stdout));
    let loaded = async {
        readiness::wait(database).await;
        execute(database, command, dump).await
    };
    let errors = tokio::select! {
        biased;
        exit = &mut exited => {
            let (code, output) = exit?;
            bail!("the database ended with {}", failure(code, &output));
        }
        loaded = loaded => loaded?,
    };

    // A placeholder such as `sleep` has nothing to write out, and as PID 1 it would never stop.
    let (number, grace) = database.stop;
    let signal = if database.handles(number) { number } else { nix::libc::SIGKILL };
    send_signal(&database.node.runtime, &database.id, signal).await?;
    let stopped = timeout(grace.max(STOP_TIMEOUT), exited).await;
    let (code, output) =
        stopped.map_err(|_| anyhow!("the database did not stop; check its stop_signal"))??;
    // A process that a signal has terminated reports 128 plus its number.
    ensure!(
        [0, 128 + signal].contains(&code),
        "the database stopped with {}",
        failure(code, &output)
    );
    Ok(errors)
}

/// Runs the command with the dump as its input. Returns the end of its error output.
async fn execute(database: &Database, command: &BackupDump, dump: File) -> anyhow::Result<String> {
    let request = ExecRequest {
        args: command.command.clone(),
        user: command.user.clone(),
        stdin: true,
        mode: ExecMode::Attach,
        ..ExecRequest::default()
    };
    let (_, output, mut input) = database.node.runtime.exec_attached(&database.id, request).await?;
    let with_stdout = false;
    let (code, errors) = tokio::select! {
        exit = wait(database, output, with_stdout) => exit?,
        Err(error) = feed(dump, &mut input) => return Err(error).context("cannot read the dump"),
    };
    ensure!(code == 0, "the load command ended with {}", failure(code, &errors));
    Ok(errors)
}

/// Sends the dump until it ends or the command has exited, whose status then tells the result.
async fn feed(dump: File, input: &mut ConsoleWriter) -> std::io::Result<()> {
    let mut dump = tokio::fs::File::from_std(dump);
    loop {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        let is_end = dump.read_buf(&mut chunk).await? == 0;
        let message = if is_end { ConsoleInput::Close } else { ConsoleInput::Data(chunk) };
        if input.send(&message).await.is_err() || is_end {
            return Ok(());
        }
    }
}

/// Returns a process's exit code and the end of its output, without the values of secrets.
async fn wait(
    database: &Database,
    mut output: ConsoleReader,
    with_stdout: bool,
) -> anyhow::Result<(i32, String)> {
    let mut tail = Vec::new();
    loop {
        match output.next().await?.context("lost the connection to the container")? {
            ConsoleEvent::Stdout(_) if !with_stdout => {}
            ConsoleEvent::Stdout(data) | ConsoleEvent::Stderr(data) => {
                tail.extend(data);
                tail.drain(..tail.len().saturating_sub(MAX_OUTPUT_BYTES));
            }
            ConsoleEvent::Exited(exit) => {
                return Ok((exit.code, database.node.payloads.redact(&database.id, &tail)));
            }
        }
    }
}

/// Describes an exit. The output can quote rows, so it starts on the second line, which the managers
/// show only to the service's owners.
fn failure(code: i32, output: &str) -> String {
    format!("exit code {code}\n{output}").trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unexpected_errors_of_a_load_are_reported() {
        let expected = "ERROR:  role \"postgres\" already exists\n\
                        psql:<stdin>:9: ERROR:  database \"shop\" already exists\n";
        assert_eq!(warning(expected), None);

        let errors = format!("{expected}ERROR:  relation \"orders\" already exists\n");
        let text = warning(&errors).unwrap();
        assert!(text.ends_with(":\nERROR: relation \"orders\" already exists"), "{text}");
    }
}
