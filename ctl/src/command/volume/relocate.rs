//! Implements `ctl volume move` and `ctl node drain --move-volumes`.

use std::collections::BTreeSet;
use std::process::ExitCode;

use anyhow::{Context, bail};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use shoal_proto::StatusExt as _;
use shoal_proto::v1::{
    ClusterVolume, ErrorReason, GetNodeImpactRequest, MoveVolumeRequest,
    VolumeOperationKind as Kind, VolumeOperationStatus, VolumeState,
};
use tonic::Code;

use super::operation::{follow, wait_for_users};
use crate::cli::timeout::TimeoutFlag;
use crate::client::Client;
use crate::ui::output;

/// Options for `ctl volume move`.
#[derive(Debug, Args)]
#[command(
    after_help = "The volume is copied while its services run. They stop only while the last \
    changes are copied. Other volumes of those services move too. Ctrl-C cancels the move unless it \
    has been committed.\n\nA mirrored volume switches to its standby without copying. Any other node first \
    replaces the standby, and the volume is unprotected until that node has caught up.\n\nExample:\n  ctl volume move app_data --to node2"
)]
pub(crate) struct Move {
    /// Volume name
    name: String,
    /// Node to move the volume to
    #[arg(long, value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    to: String,
    /// Exit immediately instead of waiting for the move to finish
    #[arg(short, long)]
    detach: bool,
    #[command(flatten)]
    timeout: TimeoutFlag,
    /// Move even if a mirrored volume is
    /// unprotected during the move
    #[arg(short, long)]
    force: bool,
}

pub(super) async fn run(client: &mut Client, args: Move) -> anyhow::Result<ExitCode> {
    let Move { name, to, detach, timeout, force } = args;
    let started =
        client.control.move_volume(MoveVolumeRequest { name, to, force }).await?.into_inner();
    if detach {
        started.volumes.iter().try_for_each(output::line)?;
        return Ok(ExitCode::SUCCESS);
    }
    timeout.limit(finish(client, started)).await
}

async fn finish(client: &mut Client, started: VolumeOperationStatus) -> anyhow::Result<ExitCode> {
    let ended = follow(client, started, None).await?;
    let (source, target) = (&ended.source_node_name, &ended.target_node_name);
    let old_copy =
        match ended.operation.as_ref().is_some_and(|operation| operation.kind() == Kind::Switch) {
            true => format!("{source} is now the standby"),
            false => format!("the stale data remains on {source} until it is pruned"),
        };
    output::line(format!("Moved {} to {target}; {old_copy}", ended.volumes.join(", ")))?;
    wait_for_users(client, &ended).await
}

/// Moves a node's volumes to other nodes, one group at a time, and warns about those that cannot
/// move. Each move waits for its turn on the leader. Stops at the first move that fails or whose
/// services do not start again.
pub(in crate::command) async fn empty_node(
    client: &mut Client,
    node: &str,
    force: bool,
) -> anyhow::Result<ExitCode> {
    let mut tried = BTreeSet::new();
    loop {
        let volumes = node_volumes(client, node).await?;
        let mut movable = volumes.into_iter().filter(|volume| {
            volume.state() == VolumeState::Ready
                && !volume.per_node
                && !volume.name.starts_with('/')
        });
        let Some(volume) = movable.find(|volume| tried.insert(volume.id.clone())) else {
            return Ok(ExitCode::SUCCESS);
        };

        let request = MoveVolumeRequest { name: volume.id.clone(), to: String::new(), force };
        match client.control.move_volume(request).await {
            Err(status) if status.code() == Code::FailedPrecondition => {
                if status.reason() == ErrorReason::OperationConflict {
                    bail!("node {node} was not drained: {}", output::sanitize(status.message()));
                }
                output::note(format!("warning: cannot move {}: {}", volume.name, status.message()));
            }
            started => {
                let finished = finish(client, started?.into_inner()).await;
                let code = finished.with_context(|| format!("node {node} was not drained"))?;
                if code != ExitCode::SUCCESS {
                    output::note(format!("node {node} was not drained"));
                    return Ok(code);
                }
            }
        }
    }
}

async fn node_volumes(client: &mut Client, node: &str) -> anyhow::Result<Vec<ClusterVolume>> {
    let request = GetNodeImpactRequest { node: node.to_owned() };
    Ok(client.control.get_node_impact(request).await?.into_inner().volumes)
}
