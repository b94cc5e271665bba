//! Replays a database's saved log on its restored snapshot
//! (docs/internals/continuous-backups.md#replay).
//!
//! PostgreSQL from the service's image runs on the staging directory, in the temporary container that
//! also loads dumps. A replay that fails or is canceled therefore changes nothing.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use shoal_proto::api::time::{std_duration, system_time};
use shoal_proto::v1::{BackupJob, BackupSecrets, DumpLoader, MountType, WalPart, WalReplay};
use shoal_proto::volume::wal;
use tokio::task::block_in_place;
use tokio::time::timeout;

use super::load::{DataOwner, Staged, run_to_end};
use super::save::DEFAULT_TIMEOUT;
use super::{BackupError, extract, location, until_disk_full};
use crate::helper::scratch::Scratch;
use crate::node::Node;
use crate::postgres::{AUTO_CONF, Graft, Parameters, WalLevel};

/// Maximum number of parts that are downloaded at once.
const MAX_DOWNLOADS: usize = 3;
/// The name of `postgresql.auto.conf` during the replay.
const AUTO_CONF_ASIDE: &str = "postgresql.auto.conf.replay";
/// Runs the image's `postgres`. `$0` is the directory of the last server's program, which an image
/// need not have in its `PATH`.
const LAUNCHER: &str = r#"PATH="$PATH:$0" exec postgres "$@" </dev/null"#;
/// The settings of every replay, in place of the user's configuration.
const SETTINGS: [&str; 7] = [
    "config_file=/dev/null",
    // The whole log is in pg_wal.
    "restore_command=exit 1",
    "hot_standby=off",
    "archive_mode=off",
    "shared_buffers=128MB",
    "max_replication_slots=1000",
    // The staging directory is synced before its commit.
    "fsync=off",
];
/// The first version in which replication origins have a limit of their own.
const ORIGIN_LIMIT_SINCE: u32 = 18;

/// The downloaded parts of a log. They are deleted when this is dropped.
pub(crate) struct SavedLog {
    _scratch: Scratch,
    /// The directory and the digest of each part, in the order of the log.
    parts: Vec<(PathBuf, String)>,
}

/// Downloads the log that the job of `volume` replays, if any.
pub(crate) async fn download_log(
    node: &Node,
    volume: &str,
    (job, secrets): (&BackupJob, &BackupSecrets),
) -> Result<Option<SavedLog>, BackupError> {
    let Some(plan) = &job.replay else { return Ok(None) };
    let repository = wal::repository(location(job), secrets);
    let location = &repository.location;
    let secrets = &repository.secrets.unwrap_or_default();
    let scratch = Scratch::new(&node.data_dir);

    let download = async |(index, WalPart { id, digest })| {
        let dir = scratch.subdir(&format!("{index}"))?;
        match extract(node, location, secrets, &id, &[], &dir).await {
            Ok(()) => Ok((dir, digest)),
            Err(error) => {
                let reason = format!("cannot read its part {id:.8}: {error}");
                Err(BackupError::Replay { volume: volume.to_owned(), reason })
            }
        }
    };
    let downloads: Vec<_> = plan.parts.iter().cloned().enumerate().map(download).collect();
    // A later part must overwrite what an earlier signer has saved beyond its limit.
    let parts = stream::iter(downloads).buffered(MAX_DOWNLOADS).try_collect().await?;
    Ok(Some(SavedLog { _scratch: scratch, parts }))
}

/// Brings the snapshot in the staging directory to the time of the job's replay. Returns warnings.
pub(crate) async fn replay(
    node: &Node,
    (job, log): (&BackupJob, &SavedLog),
    loader: DumpLoader,
    staged: Staged,
) -> Result<Vec<String>, BackupError> {
    let volume = staged.target.clone();
    let dir = staged.dirs.get(&volume).cloned().unwrap_or_default();
    let plan = job.replay.clone().unwrap_or_default();
    let limit = job.policy.as_ref().and_then(|policy| policy.timeout);
    let limit = limit.as_ref().map_or(DEFAULT_TIMEOUT, std_duration);

    let work = async {
        let graft = block_in_place(|| Graft::open(&dir))?;
        for (chunks, digest) in &log.parts {
            block_in_place(|| graft.add_chunks(chunks, digest))?;
            // This lets a full disk or a cancellation end the work.
            tokio::task::yield_now().await;
        }
        recover(node, &graft, &plan, loader, staged).await
    };
    let done = tokio::select! {
        done = timeout(limit, work) => done.map_err(|_| BackupError::Timeout(limit))?,
        () = until_disk_full(&dir) => return Err(BackupError::DiskFull),
    };
    done.map_err(|error| BackupError::Replay { volume, reason: format!("{error:#}") })
}

/// Cuts the log, lets PostgreSQL replay it, and verifies the result.
async fn recover(
    node: &Node,
    graft: &Graft,
    plan: &WalReplay,
    mut loader: DumpLoader,
    staged: Staged,
) -> anyhow::Result<Vec<String>> {
    let time = plan.time.as_ref().filter(|_| !plan.whole).map(system_time);
    let cut = block_in_place(|| graft.cut(plan.end, time))?;
    let owner = block_in_place(|| prepare(graft, cut.parameters, &mut loader, &staged.target))?;

    let exit = run_to_end(node, loader, staged, owner).await?;

    // The exit code also depends on whether the database that the session opens exists.
    let data = &graft.data;
    let after = block_in_place(|| data.control())?;
    let has_reached_cut = after.is_shut_down
        && after.segments.timeline > graft.control.segments.timeline
        && after.checkpoint >= cut.position;
    ensure!(has_reached_cut, "PostgreSQL did not reach the end of the log; it ended with {exit}");

    block_in_place(|| {
        rename(graft, AUTO_CONF_ASIDE, AUTO_CONF)?;
        let warning = "prepared transactions of that time are still open; see pg_prepared_xacts";
        Ok(Vec::from_iter(data.has_entries("pg_twophase")?.then(|| warning.to_owned())))
    })
}

/// Readies the data directory, and makes the loader's container run the recovery.
fn prepare(
    graft: &Graft,
    parameters: Parameters,
    loader: &mut DumpLoader,
    volume: &str,
) -> anyhow::Result<DataOwner> {
    let data = &graft.data;
    // The user's settings may name a recovery target, or libraries that need the entrypoint.
    rename(graft, AUTO_CONF, AUTO_CONF_ASIDE)?;
    // These describe the server that was running, and a base backup that it was making.
    data.remove("postmaster.pid")?;
    data.remove("backup_label")?;
    // Without this file, a database that was stopped cleanly would ignore the log.
    data.create(&data.dir, "recovery.signal")?;

    let (path, is_id_mapped) = container_path(loader, volume, &data.path)
        .context("the service does not mount the data directory")?;
    let program = data.server_command()?.and_then(|command| command.into_iter().next());
    let program_dir = program.as_deref().and_then(|program| Path::new(program).parent());
    let program_dir = program_dir.unwrap_or(Path::new("/")).display().to_string();

    let path = path.display().to_string();
    let launch = ["/bin/sh", "-c", LAUNCHER, &program_dir, "--single", "-D", &path];
    let mut command = Vec::from(launch.map(str::to_owned));
    for setting in settings(graft.control.version.major, parameters) {
        command.extend(["-c".to_owned(), setting]);
    }
    command.push("template1".to_owned());

    let task = loader.task.get_or_insert_default();
    let container = task.spec.get_or_insert_default().container.get_or_insert_default();
    container.command = command;
    container.args.clear();
    let (uid, gid) = data.owner()?;
    Ok(DataOwner { uid, gid, is_id_mapped })
}

fn settings(major: u32, parameters: Parameters) -> Vec<String> {
    let Parameters { wal_level, max_prepared_transactions, track_commit_timestamp } = parameters;
    // A lower level would refuse the logical replication slots.
    let wal_level = if wal_level == WalLevel::Logical { "logical" } else { "replica" };

    let mut settings = Vec::from(SETTINGS.map(str::to_owned));
    settings.extend([
        format!("wal_level={wal_level}"),
        format!("max_prepared_transactions={max_prepared_transactions}"),
        format!("track_commit_timestamp={track_commit_timestamp}"),
    ]);
    if major >= ORIGIN_LIMIT_SINCE {
        settings.push("max_active_replication_origins=1000".to_owned());
    }
    settings
}

/// Returns where the loader's container sees `path` of the volume, and whether that mount is ID-mapped.
fn container_path(loader: &DumpLoader, volume: &str, path: &Path) -> Option<(PathBuf, bool)> {
    let task = loader.task.as_ref()?;
    let claims = task.volume_claims.iter().filter(|claim| claim.name == volume);
    let targets: Vec<&String> = claims.map(|claim| &claim.target).collect();

    let mounts = task.spec().container().mounts.iter();
    mounts.filter(|mount| targets.contains(&&mount.target) && !mount.read_only).find_map(|mount| {
        let below = path.strip_prefix(Path::new(".").join(&mount.subpath)).ok()?;
        let is_plain = mount.r#type() == MountType::Volume
            && mount.volume.iter().all(|volume| volume.options.is_empty());
        Some((Path::new(&mount.target).join(below), is_plain))
    })
}

fn rename(graft: &Graft, from: &str, to: &str) -> io::Result<()> {
    let data = &graft.data;
    if data.has(from) {
        rustix::fs::renameat(&data.dir, from, &data.dir, to)?;
    }
    Ok(())
}
