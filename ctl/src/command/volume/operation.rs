//! Follows and cancels volume operations. The managers run them, so they outlive this process.

use std::convert::Infallible;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use indicatif::{ProgressBar, ProgressStyle};
use shoal_proto::v1::{
    ClusterVolume, GetServiceRequest, ListVolumesRequest, Operation, VolumeOperation,
    VolumeOperationKind as Kind, VolumeOperationRequest, VolumeOperationStatus, VolumePhase,
};
use tokio::signal::ctrl_c;
use tokio::time::sleep;

use crate::client::Client;
use crate::stream_resume::with_retry;
use crate::ui::rollout_progress::{WaitOptions, awaited, wait_for_rollout};
use crate::ui::{output, waits};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between the polls of an operation that has just started.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Prints the warnings of an operation's start, and shows its progress until it ends. Ctrl-C
/// cancels it unless it has committed.
///
/// # Errors
///
/// Fails if the operation fails or is interrupted.
pub(crate) async fn follow(
    client: &Client,
    started: VolumeOperationStatus,
    total_bytes: Option<u64>,
) -> anyhow::Result<VolumeOperationStatus> {
    output::warnings(&started.warnings);

    let operation = started.operation.clone().unwrap_or_default();
    let bar = if output::on_terminal() { ProgressBar::no_length() } else { ProgressBar::hidden() };
    match operation.kind() {
        // The progress of restic and of local copies is not reported.
        Kind::Backup | Kind::OfflineBackup | Kind::Restore | Kind::Copy | Kind::Switch => {
            bar.set_style(ProgressStyle::default_spinner())
        }
        _ => set_total(&bar, total_bytes),
    }

    let is_followed = |listed: &Operation| listed.volume_operation_id == operation.id;
    let print = |line: String| bar.suspend(|| output::note(line));
    let ended = tokio::select! {
        ended = wait(client.clone(), started.clone(), &bar) => Some(ended),
        Ok(never) = count_bytes(client, &started, &bar), if !bar.is_hidden() => match never {},
        never = waits::report_blockers(client, "", is_followed, print) => match never {},
        _ = ctrl_c() => None,
    };
    bar.finish_and_clear();
    if let Some(ended) = ended {
        return ended;
    }

    // The user has pressed Ctrl-C. A second Ctrl-C stops waiting for the cancellation.
    let mut client = client.clone();
    let kind = operation.kind();
    let canceled = tokio::select! {
        canceled = client.control.cancel_volume_operation(request(&operation)) => canceled?.into_inner(),
        _ = ctrl_c() => bail!("interrupted; the {kind} may continue"),
    };
    if has_succeeded(&canceled) {
        return Ok(canceled);
    }
    bail!("the {kind} was canceled; no data was changed")
}

/// Returns whether the operation succeeded despite its cancellation, which happens if it was only
/// waiting for a standby.
fn has_succeeded(canceled: &VolumeOperationStatus) -> bool {
    canceled.operation.as_ref().is_some_and(|operation| operation.phase() == VolumePhase::Succeeded)
}

fn request(operation: &VolumeOperation) -> VolumeOperationRequest {
    VolumeOperationRequest { operation_id: operation.id.clone() }
}

/// Polls the operation until it ends, and prints each new step.
async fn wait(
    mut client: Client,
    mut status: VolumeOperationStatus,
    bar: &ProgressBar,
) -> anyhow::Result<VolumeOperationStatus> {
    let started = Instant::now();
    let mut shown = String::new();
    loop {
        let operation = status.operation.clone().unwrap_or_default();
        match operation.phase() {
            VolumePhase::Succeeded => return Ok(status),
            VolumePhase::Failed if !operation.cancellation.is_empty() => bail!(
                "the {} of {} was {}; no data was changed",
                operation.kind(),
                status.volumes.join(", "),
                operation.cancellation
            ),
            VolumePhase::Failed => bail!(
                "the {} of {} failed, and no data was changed: {}",
                operation.kind(),
                status.volumes.join(", "),
                operation.error
            ),
            _ => {}
        }

        let text = describe(&status, &operation);
        if text != shown {
            bar.suspend(|| output::note(&text));
            shown = text;
        }

        // Keep the delay small compared with a short operation.
        sleep((started.elapsed() / 20).clamp(MIN_POLL_INTERVAL, POLL_INTERVAL)).await;
        let get = async || client.control.get_volume_operation(request(&operation)).await;
        status = with_retry(get).await?.into_inner();
    }
}

fn describe(status: &VolumeOperationStatus, operation: &VolumeOperation) -> String {
    let volumes = status.volumes.join(", ");
    let target = &status.target_node_name;
    let percent = status.mirror_status.as_ref().and_then(|mirror| mirror.resync_percent);
    let progress = percent.map(|percent| format!(" ({percent}%)")).unwrap_or_default();

    match (operation.phase(), operation.kind()) {
        (VolumePhase::Online, Kind::Switch) if status.mirror_status.is_some() => {
            format!("Waiting for {target} to catch up with {volumes}{progress}")
        }
        (VolumePhase::Online, Kind::Switch) => format!("The standby on {target} is up to date"),
        (VolumePhase::Committed, _) if status.mirror_status.is_some() && !status.target_down => {
            format!(
                "Committed; mirroring {volumes}{progress}; Ctrl-C starts the services unprotected"
            )
        }
        (VolumePhase::Stopping, kind) if status.services.is_empty() || kind == Kind::Copy => {
            format!("Checking that no container uses {volumes}")
        }
        (VolumePhase::Stopping, _) => format!("Stopping {}", status.services.join(", ")),
        (VolumePhase::Committed, _) if status.target_down => {
            format!("Committed; waiting for node {target}, which is down")
        }
        (VolumePhase::Committed, _) if !operation.error.is_empty() => {
            format!("Committed; retrying after an error: {}", operation.error)
        }
        (VolumePhase::Committed, _) => format!("Committed; switching to the new copy on {target}"),
        (_, Kind::Switch) => format!("Switching {volumes} to {target}"),
        (VolumePhase::Offline, _) => "Copying the remaining changes".to_owned(),
        (_, Kind::Move | Kind::Unspecified) => {
            format!("Copying {volumes} from {} to {target}", status.source_node_name)
        }
        (VolumePhase::Online, Kind::OfflineBackup) if !operation.captured => {
            "Checking the repository and copying the files".to_owned()
        }
        (_, Kind::Copy) => format!("Copying the data for {volumes} on {target}"),
        (_, Kind::Convert) => format!("Converting {volumes} on {target}"),
        (_, Kind::Import) => format!("Importing {volumes} on {target}"),
        (_, Kind::Restore) => format!("Restoring {volumes} on {target}"),
        (_, Kind::Backup | Kind::OfflineBackup) => format!("Backing up {volumes} on {target}"),
    }
}

fn set_total(bar: &ProgressBar, total: Option<u64>) {
    let template = match total {
        Some(total) => {
            bar.set_length(total);
            "{bar:30} {bytes}/{total_bytes} {bytes_per_sec} {eta}"
        }
        None => "{spinner} {bytes} {bytes_per_sec}",
    };
    let style = ProgressStyle::with_template(template);
    bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
}

/// Updates the progress bar from the nodes. Byte counts are not written to the Raft log.
async fn count_bytes(
    client: &Client,
    status: &VolumeOperationStatus,
    bar: &ProgressBar,
) -> anyhow::Result<Infallible> {
    let operation = status.operation.clone().unwrap_or_default();
    let mut target = client.for_node(&operation.target_node_id);

    let measure = async {
        if matches!(operation.kind(), Kind::Move | Kind::Convert) {
            set_total(
                bar,
                total_size(client, &operation.source_node_id, &status.volumes).await.ok(),
            );
        }
    };
    let poll = async {
        loop {
            if let Ok(progress) = target.volumes.get_volume_progress(request(&operation)).await {
                // Files that change are copied more than once.
                bar.set_position(progress.get_ref().bytes.min(bar.length().unwrap_or(u64::MAX)));
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    // `poll` never finishes; the caller drops this future when the operation ends.
    tokio::join!(measure, poll).1
}

async fn total_size(client: &Client, node: &str, names: &[String]) -> anyhow::Result<u64> {
    let mut node = client.for_node(node);
    let listed = node
        .volumes
        .list_volumes(ListVolumesRequest { sizes: true, ..Default::default() })
        .await?
        .into_inner();
    let volumes = listed.volumes.iter().filter(|volume| names.contains(&volume.name));
    Ok(volumes.fold(0, |total, volume| volume.size.saturating_add(total)))
}

/// Waits until the long-running services that an operation stopped are running again.
pub(crate) async fn wait_for_users(
    client: &mut Client,
    ended: &VolumeOperationStatus,
) -> anyhow::Result<ExitCode> {
    let since = ended.operation.as_ref().and_then(|operation| operation.started_at);
    let mut services = Vec::new();
    for service in ended.services.iter().cloned() {
        let found = client.control.get_service(GetServiceRequest { service }).await?.into_inner();
        services.extend(found.service.map(|service| awaited(&service, since)));
    }
    // Do not wait for jobs.
    services.retain(|service| service.job_iteration == 0);
    if services.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    wait_for_rollout(client, services, WaitOptions::default()).await
}

/// Returns the cluster's records for `NAME` or `NAME@NODE`.
pub(super) async fn records(
    client: &mut Client,
    text: &str,
) -> Result<Vec<ClusterVolume>, tonic::Status> {
    let mut volumes = super::records::list(client).await?;
    volumes.retain(|record| super::records::is_named(record, text));
    Ok(volumes)
}

/// Implements `ctl volume cancel`.
pub(super) async fn cancel(client: &mut Client, name: &str) -> anyhow::Result<ExitCode> {
    let mut operations =
        records(client, name).await?.into_iter().filter_map(|status| status.operation);
    let operation = operations.find(VolumeOperation::is_running);
    let operation =
        operation.with_context(|| format!("no operation is in progress on volume {name}"))?;
    let canceled = client.control.cancel_volume_operation(request(&operation)).await?.into_inner();
    let (kind, volumes) = (operation.kind(), canceled.volumes.join(", "));
    output::line(match has_succeeded(&canceled) {
        true => format!("Finished the {kind} of {volumes} without waiting for the standby"),
        false => format!("Canceled the {kind} of {volumes}"),
    })?;
    Ok(ExitCode::SUCCESS)
}
