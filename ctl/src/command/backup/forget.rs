//! `ctl backup forget`: deletes snapshots on purpose.

use std::collections::BTreeMap;
use std::process::ExitCode;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use shoal_proto::v1::{BackupSource, ForgetSnapshotsRequest};
use shoal_proto::volume::snapshot::select;

use crate::client::Client;
use crate::command::volume::backup::{VolumeRepository, describe};
use crate::ui::{confirm, output};

/// Options for `ctl backup forget`.
#[derive(Debug, Args)]
#[command(
    after_help = "The volume name _cluster selects the snapshots of the cluster state.\n\nExamples:\n  \
                  ctl backup forget shop_data 4f2a91c0\n  ctl backup forget --history shop_data 4f2a91c0"
)]
pub(crate) struct Forget {
    #[command(flatten)]
    source: VolumeRepository,
    /// Snapshot IDs, as `ctl volume snapshots` lists them
    #[arg(required = true, value_name = "SNAPSHOT", value_parser = NonEmptyStringValueParser::new())]
    snapshots: Vec<String>,
    /// Also delete all other snapshots of the same history
    #[arg(long)]
    history: bool,
    /// Open the repository on this node [default: the volume's node if it is up, or this node]
    #[arg(long)]
    node: Option<String>,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    force: bool,
}

pub(super) async fn run(mut client: Client, args: Forget) -> anyhow::Result<ExitCode> {
    let source = args.source.source(&mut client, args.node).await?;
    let all = client.control.list_volume_snapshots(source.clone()).await?.into_inner();
    output::warnings(&all.warnings);

    let named = args.snapshots.iter().map(|id| select(&all.snapshots, id, &all.instance));
    let named = named.collect::<Result<Vec<_>, _>>()?;
    let chosen = all.snapshots.iter().filter(|snapshot| {
        named.iter().any(|named| match args.history {
            // A forged snapshot can claim any history.
            true => {
                named.instance == snapshot.instance
                    && named.history == snapshot.history
                    && named.is_trusted() == snapshot.is_trusted()
            }
            false => named.id == snapshot.id,
        })
    });

    let mut requests = BTreeMap::<_, ForgetSnapshotsRequest>::new();
    for snapshot in chosen {
        output::note(describe(snapshot, &all));
        if !snapshot.run_id.is_empty() && snapshot.is_trusted() {
            output::note(format_args!(
                "  Backup {:.12} cannot be fully restored without it.",
                snapshot.run_id
            ));
        }
        let repository = snapshot.repository.clone().or_else(|| source.repository.clone());
        let request =
            requests.entry(repository.clone().map(|repository| repository.location)).or_default();
        request.source = Some(BackupSource { repository, ..source.clone() });
        request.ids.push(snapshot.id.clone());
    }

    confirm::accept("delete these snapshots permanently", args.force)?;
    for request in requests.into_values() {
        client.control.forget_snapshots(request.clone()).await?;
        request.ids.iter().try_for_each(|id| output::line(format_args!("{id:.8}")))?;
    }
    Ok(ExitCode::SUCCESS)
}
