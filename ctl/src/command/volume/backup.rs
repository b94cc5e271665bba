//! Implements `ctl volume backup`, `ctl volume snapshots` and `ctl volume restore`.

use std::process::ExitCode;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use shoal_docker::object;
use shoal_proto::v1::{
    BackUpVolumeRequest, BackupRepository, BackupSource, BackupStatus, GetInfoRequest,
    ListClusterVolumesRequest, RestoreVolumeRequest, VolumeOperationKind, VolumeOperationStatus,
    VolumeSnapshot,
};
use tonic::Code;

use super::operation::{follow, wait_for_users};
use crate::client::Client;
use crate::ui::listing::{ListArgs, Row, Table};
use crate::ui::{confirm, output, time};

const TABLE: Table<'_> = Table {
    headers: &[
        ("ID", "SNAPSHOT"),
        ("CreatedAt", "CREATED AT"),
        ("Contents", "CONTENTS"),
        ("Node", "NODE"),
    ],
    shown: &["ID", "CreatedAt", "Contents", "Node"],
};

/// A volume and the repository of its backups.
#[derive(Debug, Args)]
struct VolumeRepository {
    /// Volume name, or NAME@NODE for a volume of a global service
    volume: String,
    /// Use this directory on the node, or s3:[https://]HOST/BUCKET[/PREFIX] [default: from the
    /// volume's x-shoal-backup]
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
        })
    }

    async fn source(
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
                  node-2\n\nTo restore a dump, stop the database's clients and load the dump into an empty \
                  database:\n  ctl volume restore shop_data --as shop_dump\n  ctl service scale shop_db=0\n  \
                  ctl volume reset shop_data\n  ctl service scale shop_db=1\n  \
                  ctl volume export shop_dump | tar -xO | ctl exec -i shop_db psql \
                  -U postgres"
)]
pub(crate) struct Restore {
    #[command(flatten)]
    source: VolumeRepository,
    /// Snapshot ID
    #[arg(default_value = "latest", value_parser = NonEmptyStringValueParser::new())]
    snapshot: String,
    /// Restore on this node [default: the volume's node if it is up, or this node]
    #[arg(long)]
    node: Option<String>,
    /// Restore into another volume and leave the original unchanged
    #[arg(long = "as", value_name = "VOLUME", value_parser = NonEmptyStringValueParser::new())]
    name: Option<String>,
    /// Do not prompt before replacing an existing volume
    #[arg(short, long)]
    force: bool,
}

pub(super) async fn back_up(client: &mut Client, args: Backup) -> anyhow::Result<ExitCode> {
    let repository = args.target.repository();
    let is_ad_hoc = repository.is_some();
    let request = BackUpVolumeRequest { volume: args.target.volume, repository, stop: args.stop };
    let started = client.control.back_up_volume(request).await?.into_inner();
    let policy = started.operation.as_ref().and_then(|one| one.backup.as_ref()?.policy.as_ref());
    let is_live = policy.is_some_and(|policy| !policy.stop && policy.dump.is_none());
    if is_ad_hoc && is_live && !started.services.is_empty() {
        output::note(
            "warning: files that are in use may be inconsistent; use --stop for a database",
        );
    }
    let ended = follow(client, started, None).await?;
    let operation = ended.operation.clone().unwrap_or_default();
    let mut lines = operation.outcome.lines();
    output::line(short_id(lines.next().unwrap_or_default()))?;
    lines.for_each(|warning| output::note(format_args!("warning: {warning}")));
    match operation.kind() {
        VolumeOperationKind::OfflineBackup => wait_for_users(client, &ended).await,
        _ => Ok(ExitCode::SUCCESS),
    }
}

pub(super) async fn snapshots(client: &mut Client, args: Snapshots) -> anyhow::Result<ExitCode> {
    let source = args.source.source(client, args.node).await?;
    let snapshots = client.control.list_volume_snapshots(source).await?.into_inner().snapshots;
    args.ids.print(TABLE, &snapshots.iter().map(row).collect::<Vec<_>>(), &snapshots)?;
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn restore(client: &mut Client, args: Restore) -> anyhow::Result<ExitCode> {
    let name = args.name.unwrap_or_else(|| args.source.volume.clone());
    let mut request = RestoreVolumeRequest {
        source: Some(args.source.source(client, args.node).await?),
        snapshot: if args.snapshot == "latest" { String::new() } else { args.snapshot },
        name: name.clone(),
        replace: false,
    };
    let started = match client.control.restore_volume(request.clone()).await {
        Err(status) if status.code() == Code::AlreadyExists => {
            if !args.force {
                let source = request.source.clone().unwrap_or_default();
                let all =
                    client.control.list_volume_snapshots(source).await?.into_inner().snapshots;
                let snapshot = select(&all, &request.snapshot, &args.source.volume)?;
                output::note(describe(snapshot));
                // A backup that ends during the prompt must not change what is restored.
                request.snapshot.clone_from(&snapshot.id);
            }
            output::note(format_args!(
                "The services that use {name} will restart on the snapshot. The present data is \
                 kept as a stale copy."
            ));
            confirm::accept(&format!("replace volume {name}"), args.force)?;
            client.control.restore_volume(RestoreVolumeRequest { replace: true, ..request }).await?
        }
        started => started?,
    };
    let ended = follow(client, started.into_inner(), None).await?;
    let snapshot = short_id(ended.operation.as_ref().map_or("", |operation| &operation.outcome));
    let node = &ended.target_node_name;
    output::line(format_args!("Restored snapshot {snapshot} to volume {name} on {node}"))?;
    let missing = left_behind(client, &ended).await?;
    if missing.is_empty() {
        return wait_for_users(client, &ended).await;
    }
    confirm::list("The services also use this data on the previous node", missing);
    Ok(ExitCode::SUCCESS)
}

/// Returns the snapshot whose ID starts with `prefix`, or the latest if `prefix` is empty.
fn select<'a>(
    all: &'a [VolumeSnapshot],
    prefix: &str,
    volume: &str,
) -> anyhow::Result<&'a VolumeSnapshot> {
    let matches = all.iter().filter(|one| one.id.starts_with(prefix));
    let is_ambiguous = !prefix.is_empty() && matches.clone().count() > 1;
    anyhow::ensure!(!is_ambiguous, "snapshot ID {prefix} is ambiguous; give more of its digits");
    matches.max_by_key(|one| one.created_at.map(|at| (at.seconds, at.nanos))).ok_or_else(|| {
        anyhow::anyhow!("no such snapshot; list them with \"ctl volume snapshots {volume}\"")
    })
}

fn describe(snapshot: &VolumeSnapshot) -> String {
    let (id, taken) = (short_id(&snapshot.id), snapshot.created_at.as_ref());
    let age = time::ago(taken).to_lowercase();
    format!("Snapshot {id} was taken {age} ({}) on {}.", time::format_go(taken), snapshot.node)
}

/// Returns the other volumes of the restored volume's services that are still on its former node.
async fn left_behind(
    client: &mut Client,
    ended: &VolumeOperationStatus,
) -> anyhow::Result<Vec<String>> {
    let Some(operation) =
        ended.operation.as_ref().filter(|one| one.source_node_id != one.target_node_id)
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

fn row(snapshot: &VolumeSnapshot) -> Row {
    let id = short_id(&snapshot.id);
    let fields = object! {
        "ID": &id,
        "CreatedAt": time::format_go(snapshot.created_at.as_ref()),
        "Contents": if snapshot.dump { "dump" } else { "files" },
        "Node": &snapshot.node,
    };
    Row::new(id, fields)
}
