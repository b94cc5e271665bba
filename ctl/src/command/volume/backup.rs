//! Implements `ctl volume backup`, `ctl volume snapshots` and `ctl volume restore`.

use std::process::ExitCode;

use anyhow::bail;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use shoal_docker::object;
use shoal_proto::api::consequence::Consent;
use shoal_proto::api::time::std_duration;
use shoal_proto::v1::{
    BackUpVolumeRequest, BackupRepository, BackupResult, BackupSource, BackupStatus,
    GetInfoRequest, ListClusterVolumesRequest, RestoreVolumeRequest, VolumeOperationKind,
    VolumeOperationStatus, VolumeSnapshot, VolumeSnapshots,
};
use shoal_proto::volume::snapshot::{select, skipped_warning};
use shoal_proto::{ByteSize, Timestamp};
use tonic::{Code, Status};

use super::operation::{follow, wait_for_users};
use super::rerun;
use crate::cli::accept::AcceptFlag;
use crate::cli::timeout::TimeoutFlag;
use crate::client::Client;
use crate::ui::consent::with_consent;
use crate::ui::listing::{ListArgs, Row, Table};
use crate::ui::{confirm, output, time};

const TABLE: Table<'_> = Table {
    headers: &[
        ("ID", "SNAPSHOT"),
        ("CreatedAt", "CREATED AT"),
        ("Contents", "CONTENTS"),
        ("Node", "NODE"),
        ("Size", "SIZE"),
        ("History", "HISTORY"),
        ("Repository", "REPOSITORY"),
    ],
    shown: &["ID", "CreatedAt", "Contents", "Node", "Size", "History"],
};

/// A volume and the repository of its backups.
#[derive(Debug, Args)]
pub(crate) struct VolumeRepository {
    /// Volume name or host path; NAME@NODE selects among several of the same name
    #[arg(value_parser = super::recover::record_name)]
    volume: String,
    /// Use this directory on the node, or s3:[https://]HOST/BUCKET[/PREFIX] [default: from the
    /// volume's policy]
    #[arg(long, value_name = "LOCATION", requires = "password_secret")]
    repository: Option<String>,
    /// Read the repository's password from this cluster secret
    #[arg(long, value_name = "SECRET", requires = "repository")]
    password_secret: Option<String>,
    /// Read AWS_ACCESS_KEY_ID=… and AWS_SECRET_ACCESS_KEY=… from the lines of this cluster secret
    #[arg(long, value_name = "SECRET", requires = "repository")]
    credentials_secret: Option<String>,
}

impl VolumeRepository {
    fn repository(&self) -> Option<BackupRepository> {
        Some(BackupRepository {
            location: self.repository.clone()?,
            password_secret: self.password_secret.clone()?,
            credentials_secret: self.credentials_secret.clone().unwrap_or_default(),
            key_name: String::new(),
        })
    }

    /// Builds the request that names the backups. Queries the agent for the ID of the current node,
    /// which is the default node.
    pub(crate) async fn source(
        &self,
        client: &mut Client,
        node: Option<String>,
    ) -> anyhow::Result<BackupSource> {
        Ok(BackupSource {
            volume: self.volume.clone(),
            repository: self.repository(),
            node: node.unwrap_or_default(),
            default_node: client.control.get_info(GetInfoRequest {}).await?.into_inner().node_id,
        })
    }
}

/// Options for `ctl volume backup`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  ctl volume backup shop_data\n  ctl volume backup data --stop --repository \
                  /mnt/backups --password-secret restic"
)]
pub(crate) struct Backup {
    #[command(flatten)]
    target: VolumeRepository,
    /// Stop the volume's services and back up its files, even if it has a dump command
    #[arg(long)]
    stop: bool,
    /// Exit immediately instead of waiting for the snapshot
    #[arg(short, long)]
    detach: bool,
    #[command(flatten)]
    timeout: TimeoutFlag,
}

/// Options for `ctl volume snapshots`.
#[derive(Debug, Args)]
pub(crate) struct Snapshots {
    #[command(flatten)]
    source: VolumeRepository,
    /// Read the repository from this node [default: the volume's node if it is up, or this node]
    #[arg(long)]
    node: Option<String>,
    #[command(flatten)]
    ids: ListArgs,
}

/// Options for `ctl volume restore`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  ctl volume restore shop_data\n  ctl volume restore shop_data 4f2a91c0 --node \
                  node-2\n  ctl volume restore shop_data --at 2026-01-31T12:00:05\n\nA dump is loaded with the \
                  load command of the volume's x-shoal-backup. If a database with a continuous backup is lost, \
                  \"latest\" is the end of its saved log. To restore all volumes \
                  of a stack with its revision, use \"ctl stack restore\"."
)]
pub(crate) struct Restore {
    #[command(flatten)]
    source: VolumeRepository,
    /// Snapshot ID
    #[arg(default_value = "latest", value_parser = NonEmptyStringValueParser::new())]
    snapshot: String,
    /// Restore the data of this timestamp, or of this long ago: exactly within the restore window
    /// that "ctl status" shows, or else from the last snapshot up to then
    #[arg(long, value_name = "TIME", value_parser = time::parse, conflicts_with = "snapshot")]
    at: Option<Timestamp>,
    /// Restore on this node [default: the volume's node if it is up, or else this node or one on which
    /// the volume's services can run]
    #[arg(long)]
    node: Option<String>,
    /// Restore into another volume and leave the original unchanged
    #[arg(long = "as", value_name = "VOLUME", value_parser = NonEmptyStringValueParser::new())]
    name: Option<String>,
    /// Do not load a dump, but restore it as the file "dump" in the new volume
    #[arg(long, requires = "name")]
    no_load: bool,
    /// Do not prompt before replacing an existing volume
    #[arg(short, long)]
    force: bool,
    /// Exit once the data is replaced, without waiting for the services
    #[arg(short, long)]
    detach: bool,
    #[command(flatten)]
    timeout: TimeoutFlag,
    #[command(flatten)]
    accept: AcceptFlag,
}

pub(super) async fn back_up(client: &mut Client, args: Backup) -> anyhow::Result<ExitCode> {
    let repository = args.target.repository();
    let is_ad_hoc = repository.is_some();
    let text = &args.target.volume;
    let requested = text.rsplit_once('@').map_or(text.as_str(), |(name, _)| name).to_owned();
    let request = BackUpVolumeRequest { volume: args.target.volume, repository, stop: args.stop };
    let started = client.control.back_up_volume(request).await?.into_inner();

    let policy =
        started.operation.as_ref().and_then(|operation| operation.job(&requested)?.policy.as_ref());
    let copies_live_files =
        policy.is_some_and(|policy| !policy.stop && !policy.pause && policy.dump.is_none());
    if is_ad_hoc && copies_live_files && !started.services.is_empty() {
        output::note(
            "warning: files that are in use may be inconsistent; use --stop for a database",
        );
    }

    if args.detach {
        output::warnings(&started.warnings);
        started.volumes.iter().try_for_each(output::line)?;
        return Ok(ExitCode::SUCCESS);
    }
    args.timeout.limit(finish_backup(client, started, &requested)).await
}

/// Waits for a backup that was started for the volume `requested`, and prints its snapshots.
async fn finish_backup(
    client: &mut Client,
    started: VolumeOperationStatus,
    requested: &str,
) -> anyhow::Result<ExitCode> {
    let ended = follow(client, started, None).await?;
    let operation = ended.operation.clone().unwrap_or_default();
    for name in &ended.volumes {
        let result = operation.result(name).unwrap_or_default();
        if result.skip() != shoal_proto::v1::BackupSkip::Unspecified {
            continue;
        }

        let id = short_id(&result.snapshot_id);
        // Only the snapshot ID of the requested volume goes to stdout.
        match ended.volumes.len() == 1 || name == requested {
            true => output::line(id)?,
            false => output::note(format_args!("Also backed up {name} as snapshot {id}")),
        }
        note_result(name, &result);
    }

    if let Some(pause) = operation.results.values().find_map(|result| result.pause) {
        output::note(format_args!("The services were paused for {:.0?}", std_duration(&pause)));
    }
    match operation.kind() {
        VolumeOperationKind::OfflineBackup => wait_for_users(client, &ended).await,
        _ => Ok(ExitCode::SUCCESS),
    }
}

/// Prints the warnings of a volume's backup, and the snapshots that it has deleted.
fn note_result(volume: &str, result: &BackupResult) {
    if !result.inconsistency.is_empty() {
        output::note(format_args!(
            "warning: {volume} was backed up while in use, so its snapshot may be inconsistent: {}; \
             for a database, set dump in x-shoal-backup",
            result.inconsistency
        ));
    }
    output::warnings(&result.warnings);
    if !result.deleted.is_empty() {
        let ids = Vec::from_iter(result.deleted.iter().map(|id| short_id(id))).join(", ");
        output::note(format_args!("Deleted expired snapshots of {volume}: {ids}"));
    }
}

pub(super) async fn snapshots(client: &mut Client, args: Snapshots) -> anyhow::Result<ExitCode> {
    let source = args.source.source(client, args.node).await?;
    let all = client.control.list_volume_snapshots(source).await?.into_inner();
    output::warnings(&all.warnings);
    let rows = Vec::from_iter(all.snapshots.iter().map(|snapshot| row(snapshot, &all)));
    let mut shown = TABLE.shown.to_vec();
    if all.snapshots.iter().any(|snapshot| snapshot.repository.is_some()) {
        shown.push("Repository");
    }
    args.ids.print(Table { shown: &shown, ..TABLE }, &rows, &all.snapshots)?;
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn restore(client: &mut Client, args: Restore) -> anyhow::Result<ExitCode> {
    let name = args.name.unwrap_or_else(|| args.source.volume.clone());
    let mut request = RestoreVolumeRequest {
        source: Some(args.source.source(client, args.node).await?),
        snapshot: if args.snapshot == "latest" { String::new() } else { args.snapshot },
        name: name.clone(),
        replace: false,
        skip_load: args.no_load,
        at: args.at,
        dry_run: false,
    };

    let mut consent = args.accept.consent();
    let started = match start_restore(client, &request, &mut consent).await {
        Err(status) if status.code() == Code::AlreadyExists => {
            request.replace = true;
            let previewed = match args.force {
                true => Vec::new(),
                false => preview(client, &mut request, &mut consent).await?,
            };
            confirm_replacement(&name, args.force)?;

            let mut started = start_restore(client, &request, &mut consent).await?;
            started.warnings.retain(|warning| !previewed.contains(warning));
            started
        }
        started => started?,
    };

    args.timeout.limit(finish_restore(client, started, &name, args.detach)).await
}

/// Waits for the restore of volume `name`, and then for its services unless `detach` is set.
async fn finish_restore(
    client: &mut Client,
    started: VolumeOperationStatus,
    name: &str,
    detach: bool,
) -> anyhow::Result<ExitCode> {
    let ended = follow(client, started, None).await?;
    let snapshot = short_id(ended.operation.as_ref().map_or("", |operation| &operation.outcome));
    let node = &ended.target_node_name;
    let results = ended.operation.iter().flat_map(|operation| operation.results.values());
    let replay = match results.clone().find_map(|result| result.replayed_until) {
        Some(until) => format!(", and replayed the log to {}", time::exact(Some(&until))),
        None => String::new(),
    };
    output::line(format_args!("Restored snapshot {snapshot} to volume {name} on {node}{replay}"))?;
    results.for_each(|result| output::warnings(&result.warnings));

    let on_previous_node = left_behind(client, &ended).await?;
    if !on_previous_node.is_empty() {
        confirm::list("The services also use this data on the previous node", on_previous_node);
    } else if !detach {
        return rerun::wait_after_operation(client, &ended).await;
    }
    Ok(ExitCode::SUCCESS)
}

async fn start_restore(
    client: &Client,
    request: &RestoreVolumeRequest,
    consent: &mut Consent,
) -> Result<VolumeOperationStatus, Status> {
    let started = with_consent(client, consent, async |client| {
        client.control.restore_volume(request.clone()).await
    })
    .await?;
    Ok(started.into_inner())
}

/// Prints what `request` would restore, and pins it to that data. Returns the warnings that it has
/// printed from the leader's plan.
async fn preview(
    client: &mut Client,
    request: &mut RestoreVolumeRequest,
    consent: &mut Consent,
) -> anyhow::Result<Vec<String>> {
    let source = request.source.clone().unwrap_or_default();
    let all = client.control.list_volume_snapshots(source).await?.into_inner();
    output::warnings(&all.warnings);

    // An older agent refuses a dry run, but it has no continuous backups either.
    let has_log = all.snapshots.iter().any(|snapshot| snapshot.wal_base.is_some());
    let mut plan = VolumeOperationStatus::default();
    if request.at.is_some() || has_log {
        let dry_run = RestoreVolumeRequest { dry_run: true, ..request.clone() };
        plan = start_restore(client, &dry_run, consent).await?;
    }

    let snapshot = match &plan.snapshot {
        Some(snapshot) => snapshot,
        None if request.at.is_some() => bail!("the leader has selected no snapshot for that time"),
        None => select(&all.snapshots, &request.snapshot, &all.instance)?,
    };
    if plan.snapshot.is_none() && request.snapshot.is_empty() {
        plan.warnings.extend(skipped_warning(&all.snapshots, snapshot));
    }
    plan.warnings.retain(|warning| !all.warnings.contains(warning));
    output::warnings(&plan.warnings);
    output::note(describe(snapshot, &all));

    if let Some(until) = &plan.replay_until {
        // The request keeps its time, because a snapshot ID would turn the replay off.
        let until = time::exact(Some(until));
        output::note(format_args!("The database's log will be replayed on it to {until}."));
    } else {
        // A backup that ends during the prompt must not change what is restored.
        request.snapshot.clone_from(&snapshot.id);
        request.at = None;
    }
    Ok(plan.warnings)
}

/// Asks whether to replace the existing volume `name`.
fn confirm_replacement(name: &str, force: bool) -> anyhow::Result<()> {
    output::note(format_args!(
        "The services that use {name} will restart on the restored data. The present data is kept \
         as a stale copy."
    ));
    if name.starts_with('/') {
        output::note(
            "This replaces all files in the path, including later edits. On its node, \"ctl volume \
             ls --filter stale=true\" then lists the old files.",
        );
    }
    confirm::accept(&format!("replace volume {name}"), force)
}

/// Describes one of the listed snapshots for a prompt.
pub(crate) fn describe(snapshot: &VolumeSnapshot, all: &VolumeSnapshots) -> String {
    let (id, taken) = (short_id(&snapshot.id), snapshot.created_at.as_ref());
    let (age, at) = (time::ago(taken).to_lowercase(), time::format_go(taken));
    let (contents, size, history) = (contents(snapshot), size(snapshot), history(snapshot, all));
    format!(
        "Snapshot {id} was taken {age} ({at}) on {}. Contents: {contents}, size: {size}, history: {history}.",
        snapshot.node
    )
}

fn contents(snapshot: &VolumeSnapshot) -> &'static str {
    match (snapshot.dump, snapshot.inconsistent) {
        (true, _) => "dump",
        (false, false) => "files",
        (false, true) => "files (inconsistent)",
    }
}

fn size(snapshot: &VolumeSnapshot) -> String {
    snapshot.size_bytes.map_or_else(|| "unknown".to_owned(), |bytes| ByteSize(bytes).to_string())
}

/// Describes the origin of a snapshot's data: the volume's current copy, a copy that was replaced,
/// or another cluster. The origin that an untrusted snapshot claims is replaced by its mark.
fn history(snapshot: &VolumeSnapshot, all: &VolumeSnapshots) -> String {
    let is_foreign = !["", all.instance.as_str()].contains(&snapshot.instance.as_str());
    match snapshot.doubt().mark() {
        Some(mark) if is_foreign => return format!("{mark} (cluster {:.8})", snapshot.instance),
        Some(mark) => return mark.to_owned(),
        None => {}
    }

    let copy = snapshot.history.rsplit_once('.').map_or("", |(_, random)| random);
    match snapshot.instance.as_str() {
        "" => "unknown".to_owned(),
        other if other != all.instance => {
            format!("cluster {other:.8} {copy}").trim_end().to_owned()
        }
        _ if snapshot.history == all.history => "current".to_owned(),
        _ => format!("replaced {copy}"),
    }
}

/// Returns the other volumes of the restored volume's services that are still on its former node.
async fn left_behind(
    client: &mut Client,
    ended: &VolumeOperationStatus,
) -> anyhow::Result<Vec<String>> {
    let Some(operation) = ended
        .operation
        .as_ref()
        .filter(|operation| operation.source_node_id != operation.target_node_id)
    else {
        return Ok(Vec::new());
    };
    let listed = client.list(ListClusterVolumesRequest::default()).await?;
    let left = listed.into_iter().filter(|volume| {
        volume.node_id == operation.source_node_id
            && volume
                .users
                .iter()
                .any(|user| !user.former && ended.services.contains(&user.service))
    });
    Ok(left.map(|volume| volume.name).collect())
}

/// Describes a volume's last backup for a table cell.
pub(super) fn summary(status: &BackupStatus) -> String {
    let ago = |stamp| time::ago(Some(stamp)).to_lowercase();
    let succeeded = status.succeeded_at.as_ref().map_or_else(|| "never".to_owned(), ago);
    match &status.attempted_at {
        Some(at) if !status.error.is_empty() => {
            format!("failed {} (last success: {succeeded})", ago(at))
        }
        _ => succeeded,
    }
}

/// Prints the error or warning of a volume's last backup, if any.
pub(super) fn warn(volume: &str, status: Option<&BackupStatus>) {
    let Some(status) = status else { return };
    for (result, message) in [("failed", &status.error), ("had a problem", &status.warning)] {
        if !message.is_empty() {
            output::note(format_args!("warning: the last backup of {volume} {result}: {message}"));
        }
    }
}

/// Abbreviates a snapshot ID as restic does.
fn short_id(id: &str) -> String {
    format!("{id:.8}")
}

fn row(snapshot: &VolumeSnapshot, all: &VolumeSnapshots) -> Row {
    let id = short_id(&snapshot.id);
    let fields = object! {
        "ID": &id,
        "CreatedAt": time::format_go(snapshot.created_at.as_ref()),
        "Contents": contents(snapshot),
        "Size": size(snapshot),
        "History": history(snapshot, all),
        "Repository": snapshot.repository.as_ref().map_or("", |stored| stored.location.as_str()),
        "Node": &snapshot.node,
    };
    Row::new(id, fields)
}
