//! Raises `wal_keep_size`, so that PostgreSQL keeps the log that the node has yet to read.
//!
//! Unlike a replication slot or an archive command, this setting has a bound that PostgreSQL itself
//! enforces. The value shrinks with the free space, and PostgreSQL frees the log at its next checkpoint.

use std::io;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use procfs_core::FromBufRead;
use procfs_core::process::Status;
use rustix::process::{Pid, Signal, kill_process};
use shoal_runtime::ExecRequest;
use tokio::task::block_in_place;

use crate::host::read_lossy;
use crate::node::Node;
use crate::postgres::{AUTO_CONF, DataDir, set_keep_size};
use crate::task;

const MAX_KEPT_MEBIBYTES: u64 = 1024;
/// The kept log takes at most this fraction of the volume's disk.
const DISK_DIVISOR: u64 = 20;
/// The value is set to at most this fraction of the free space, and lowered at twice that.
const FREE_DIVISOR: u64 = 4;
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
const QUERY_TIMEOUT_MILLIS: u64 = 10_000;
const MAX_OUTPUT_BYTES: usize = 16 << 10;

/// A summary that changes when the server restarts or its configuration is edited.
#[derive(PartialEq, Eq)]
struct Fingerprint {
    /// The PID, the directory and the start time in `postmaster.pid`.
    server: Vec<String>,
    auto_conf: Option<Vec<u8>>,
    conf_changed_at: Option<i64>,
}

impl Fingerprint {
    fn of(data: &DataDir) -> io::Result<Self> {
        let pid_file = data.read_text("postmaster.pid")?.unwrap_or_default();
        let conf = data.dir.lstat("postgresql.conf".as_ref());
        Ok(Self {
            server: pid_file.lines().take(3).map(str::to_owned).collect(),
            auto_conf: data.read(AUTO_CONF)?,
            conf_changed_at: conf.ok().map(|stat| stat.st_mtime),
        })
    }
}

/// The setting of one database.
#[derive(Default)]
pub(super) struct KeepSize {
    /// The state at the last check.
    checked: Option<Fingerprint>,
    /// When to repeat the last check, if it has found no server or has failed.
    retry_at: Option<Instant>,
    /// The value that the disk allows, in MiB.
    wanted: u64,
    /// The service that has last run the database.
    pub(super) service: String,
    /// Why PostgreSQL may keep less than it should.
    pub(super) warning: String,
}

impl KeepSize {
    /// Raises the setting of the database in the volume `name`, unless nothing has changed.
    pub(super) async fn maintain(&mut self, node: &Node, name: &str, data: &DataDir) {
        let Ok(fingerprint) = block_in_place(|| Fingerprint::of(data)) else { return };
        let Ok(disk) = block_in_place(|| rustix::fs::fstatvfs(&data.dir)) else { return };
        let mebibytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize) >> 20;
        let wanted = size_for(self.wanted, mebibytes(disk.f_blocks), mebibytes(disk.f_bavail));

        let is_retry_due = self.retry_at.is_some_and(|at| at <= Instant::now());
        if self.checked.as_ref() == Some(&fingerprint) && self.wanted == wanted && !is_retry_due {
            return;
        }

        self.wanted = wanted;
        self.retry_at = Some(Instant::now() + RETRY_INTERVAL);
        self.checked = Some(fingerprint);
        let Some(server) = block_in_place(|| Server::find(node, name, data)) else { return };
        self.service.clone_from(&server.service);

        match raise(node, &server, data, wanted).await {
            Ok(()) => {
                self.warning.clear();
                self.retry_at = None;
            }
            Err(error) => {
                self.warning = format!(
                    "cannot raise wal_keep_size, so a burst of writes can cause a gap: {error:#}"
                );
            }
        }
        if let Some(checked) = &mut self.checked {
            checked.auto_conf = block_in_place(|| data.read(AUTO_CONF)).unwrap_or_default();
        }
    }
}

/// Removes Shoal's setting from the database in the volume `name`. Blocks.
pub(super) fn reset(node: &Node, name: &str, data: &DataDir) -> io::Result<()> {
    let has_changed = set_keep_size(data, None)?;
    match has_changed.then(|| Server::find(node, name, data)).flatten() {
        Some(server) => server.reload(),
        None => Ok(()),
    }
}

/// Returns the value for a disk with these sizes, all in MiB. It keeps the `current` value while that
/// is near, because the kept log itself changes the free space.
fn size_for(current: u64, disk: u64, free: u64) -> u64 {
    let limit = MAX_KEPT_MEBIBYTES.min(disk / DISK_DIVISOR);
    let best = limit.min(free / FREE_DIVISOR);
    let is_near = current > best / 2 && current <= limit.min(2 * free / FREE_DIVISOR);
    if is_near { current } else { best }
}

async fn raise(node: &Node, server: &Server, data: &DataDir, wanted: u64) -> anyhow::Result<()> {
    // Shoal's line would hide a higher value that the user has set since.
    let before = block_in_place(|| data.read(AUTO_CONF))?;
    let was_raised = block_in_place(|| set_keep_size(data, None))?;
    let own = server.keep_size(node, data).await;
    let needs_raise = own.as_ref().map_or(was_raised, |own| *own < wanted);
    if needs_raise {
        block_in_place(|| set_keep_size(data, Some(wanted)))?;
    }

    // A reload also applies the user's pending edits, so it is avoided while the file stays.
    if block_in_place(|| data.read(AUTO_CONF))? != before {
        server.reload()?;
    }
    own?;
    if needs_raise {
        let effective = server.keep_size(node, data).await?;
        ensure!(effective >= wanted, "the server's command line sets it to {effective} MB");
    }
    Ok(())
}

/// The running postmaster of a data directory.
struct Server {
    task: String,
    service: String,
    /// The PID on the host.
    pid: Pid,
    /// The user and group in the container.
    user: String,
    /// The data directory's path in the container.
    path: String,
}

impl Server {
    /// Finds the process that `postmaster.pid` names, among the tasks that mount the volume `name`.
    fn find(node: &Node, name: &str, data: &DataDir) -> Option<Self> {
        let pid_file = data.read_text("postmaster.pid").ok()??;
        let mut lines = pid_file.lines();
        let inner_pid: i32 = lines.next()?.parse().ok()?;
        let path = lines.next()?;
        let dir = data.dir.stat().ok()?;

        // Another container may have a process with that PID, but only the server works in there.
        let status_if_server = |pid: i32| {
            let cwd = rustix::fs::stat(format!("/proc/{pid}/cwd")).ok()?;
            let status = read_lossy(format!("/proc/{pid}/status"));
            let status = Status::from_buf_read(status.as_bytes()).ok()?;
            let is_server = (cwd.st_dev, cwd.st_ino) == (dir.st_dev, dir.st_ino)
                && status.nspid.as_ref()?.last() == Some(&inner_pid);
            is_server.then_some(status)
        };

        let mut tasks = task::all(node);
        tasks.retain(|task| task.volume_claims.iter().any(|claim| claim.name == name));
        tasks.into_iter().find_map(|task| {
            let status = node.runtime.processes(&task.id).into_iter().find_map(status_if_server)?;
            let (uid, gid) =
                node.runtime.id_mapping(&task.id).map_or((0, 0), |ids| (ids.uid, ids.gid));
            Some(Self {
                pid: Pid::from_raw(status.pid)?,
                user: format!(
                    "{}:{}",
                    status.euid.checked_sub(uid)?,
                    status.egid.checked_sub(gid)?
                ),
                path: path.to_owned(),
                task: task.id,
                service: task.service_name,
            })
        })
    }

    fn reload(&self) -> io::Result<()> {
        Ok(kill_process(self.pid, Signal::HUP)?)
    }

    /// Asks the server's own program for the value in its files and on its command line, in MiB.
    async fn keep_size(&self, node: &Node, data: &DataDir) -> anyhow::Result<u64> {
        let command = block_in_place(|| data.server_command())?;
        let mut args = command.context("the server is still starting")?;
        args.splice(1..1, ["-C", "wal_keep_size", "-D", &self.path].map(str::to_owned));
        let request = ExecRequest {
            args,
            user: self.user.clone(),
            timeout_ms: QUERY_TIMEOUT_MILLIS,
            max_output: MAX_OUTPUT_BYTES,
            ..ExecRequest::default()
        };

        let done = node.runtime.exec_to_end(&self.task, request).await?;
        let done = done.context("\"postgres -C\" timed out")?;
        // The output is not reported, because it can quote the configuration.
        ensure!(done.exit_code == 0, "\"postgres -C\" ended with exit code {}", done.exit_code);
        let output = String::from_utf8_lossy(&done.output);
        let value = output.lines().find_map(|line| line.parse().ok());
        value.context("\"postgres -C\" printed no number")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kept_log_never_takes_more_than_half_of_the_free_space() {
        for (current, disk, free, expected) in [
            (0, 100_000, 50_000, 1024),
            (0, 2000, 1500, 100),
            (0, 2000, 62, 15),
            (100, 2000, 200, 100),
            (100, 2000, 62, 15),
            (100, 2000, 0, 0),
            (15, 2000, 100, 15),
            (15, 2000, 1500, 100),
        ] {
            assert_eq!(size_for(current, disk, free), expected, "{current} with {free} free");
        }
    }
}
