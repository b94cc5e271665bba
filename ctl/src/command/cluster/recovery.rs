//! Implements `ctl cluster resume` and `ctl cluster drill`. The leader does the work, so both
//! continue after Ctrl-C, and running them again waits again.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use clap::{Args, ValueEnum};
use shoal_proto::v1::recovery_client::RecoveryClient;
use shoal_proto::v1::{
    ClusterRecovery, GetClusterStatusRequest, GetClusterStatusResponse, RecoveredVolume,
    RecoveredVolumeState as State, RecoveryMode, SnapshotChoice, StartRecoveryRequest,
};
use tonic::Status;

use crate::cli::accept::AcceptFlag;
use crate::cli::timeout::TimeoutFlag;
use crate::client::Client;
use crate::ui::consent::with_consent;
use crate::ui::{output, time};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for services that neither start nor raise an alert.
const START_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Exit without waiting for the volumes and services
    #[arg(short, long)]
    detach: bool,
    #[command(flatten)]
    timeout: TimeoutFlag,
    /// Continue even if a repository is unreadable, an old manager answers, or the state is outdated
    #[arg(short, long)]
    force: bool,
    /// Which snapshots to restore if some are newer than the restored state
    #[arg(long, value_enum)]
    snapshots: Option<Snapshots>,
    #[command(flatten)]
    accept: AcceptFlag,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Snapshots {
    /// Only those that the restored state has recorded, without replaying the log of a database
    Recorded,
    /// Also the newer ones, which a compromised node could have forged. The log of a continuous
    /// backup is replayed on them
    Newest,
}

impl Options {
    fn snapshot_choice(&self) -> SnapshotChoice {
        match self.snapshots {
            None => SnapshotChoice::Unspecified,
            Some(Snapshots::Recorded) => SnapshotChoice::Recorded,
            Some(Snapshots::Newest) => SnapshotChoice::Newest,
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct Resume {
    #[command(flatten)]
    options: Options,
    /// Wait for this former node and its data instead of removing it. Running workers are always kept
    #[arg(long, value_name = "NODE")]
    keep_node: Vec<String>,
    /// After a drill, keep what it has written to volumes instead of restoring them again
    #[arg(long)]
    keep_drill_data: bool,
}

pub(super) async fn resume(client: &Client, args: Resume) -> anyhow::Result<()> {
    let request = StartRecoveryRequest {
        mode: RecoveryMode::Resume.into(),
        keep_nodes: args.keep_node,
        force: args.options.force,
        keep_drill_data: args.keep_drill_data,
        snapshots: args.options.snapshot_choice().into(),
    };
    start(client, request, &args.options).await
}

pub(super) async fn drill(client: &Client, options: &Options) -> anyhow::Result<()> {
    let request = StartRecoveryRequest {
        mode: RecoveryMode::Drill.into(),
        force: options.force,
        snapshots: options.snapshot_choice().into(),
        ..StartRecoveryRequest::default()
    };
    start(client, request, options).await
}

pub(super) async fn status(client: &Client) -> Result<GetClusterStatusResponse, Status> {
    let mut alerts = client.alerts.clone();
    Ok(alerts.get_cluster_status(GetClusterStatusRequest {}).await?.into_inner())
}

/// Returns the status, retrying for a while in case the agent is restarting.
async fn status_with_retry(client: &Client) -> Result<GetClusterStatusResponse, Status> {
    let deadline = Instant::now() + RECONNECT_TIMEOUT;
    loop {
        match status(client).await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}

/// Describes the state of a restored cluster and the next step.
pub(crate) fn describe(recovery: &ClusterRecovery) -> &'static str {
    if recovery.is_starting() {
        return "the volumes are being restored; no task starts until then";
    }
    match recovery.mode() {
        RecoveryMode::Unspecified | RecoveryMode::Held => {
            "restored from a backup, and nothing runs; run \"ctl cluster resume\" or \"ctl cluster drill\""
        }
        RecoveryMode::Unconfirmed => {
            "restored from a backup, with backups and notifiers paused; run \"ctl cluster resume\" or \
             \"ctl cluster drill\""
        }
        RecoveryMode::Drill => {
            "this is a drill: outbound traffic, backups and notifiers are off until \"ctl cluster resume\""
        }
        RecoveryMode::Resume => "the cluster is resumed, with its backups and notifiers",
    }
}

async fn start(
    client: &Client,
    request: StartRecoveryRequest,
    options: &Options,
) -> anyhow::Result<()> {
    let before = status(client).await?.recovery.unwrap_or_default();
    let discards_drill = before.mode() == RecoveryMode::Drill && !request.keep_drill_data;
    let mut consent = options.accept.consent();
    let response = with_consent(client, &mut consent, async |client| {
        RecoveryClient::new(client.transport()).start_recovery(request.clone()).await
    })
    .await?;
    let mut recovery = response.into_inner().recovery.unwrap_or_default();

    let begins_resume = recovery.mode() == RecoveryMode::Resume && before.mode != recovery.mode;
    if recovery.is_starting() && begins_resume {
        announce_resume(&recovery, discards_drill)?;
    }

    if recovery.is_starting() && !options.detach {
        recovery = options.timeout.limit(wait_for_start(client)).await?;
    }
    output::line(output::capitalized(describe(&recovery)))
}

/// Waits for the volumes and then for the services, and returns the state of the recovery.
async fn wait_for_start(client: &Client) -> anyhow::Result<ClusterRecovery> {
    let recovery = wait_for_volumes(client).await?;
    let failed = recovery.volumes.iter().filter(|volume| volume.state() == State::Failed);
    let failed: Vec<&str> = failed.map(|volume| volume.name.as_str()).collect();
    ensure!(
        failed.is_empty(),
        "the cluster has started, but services wait for the data of {}; repeat this command to \
         retry, or use \"ctl volume restore\" or \"ctl volume adopt\", or start empty with \
         \"ctl volume reset NAME\"",
        failed.join(", ")
    );
    wait_for_services(client).await?;
    Ok(recovery)
}

fn announce_resume(recovery: &ClusterRecovery, discards_drill: bool) -> anyhow::Result<()> {
    if discards_drill {
        output::line(
            "Ending the drill. Its data becomes stale copies; its deploys and settings remain",
        )?;
    }
    for node in &recovery.nodes {
        output::line(match node.successor_id.as_str() {
            "" => format!(
                "Keeping node {}. If it does not reconnect, restart its agent with --join and this host's address",
                node.name
            ),
            _ => format!("Replacing lost node {}", node.name),
        })?;
    }
    Ok(())
}

async fn wait_for_volumes(client: &Client) -> anyhow::Result<ClusterRecovery> {
    let mut shown = BTreeMap::new();
    loop {
        let recovery = status_with_retry(client).await?.recovery.unwrap_or_default();
        for volume in &recovery.volumes {
            if shown.insert(volume.id.clone(), volume.state) != Some(volume.state) {
                progress(volume).into_iter().try_for_each(|text| output::lines(&text))?;
            }
        }
        if !recovery.is_starting() {
            return Ok(recovery);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Describes the state of a volume. The message of a failed load has the lines of its output.
fn progress(volume: &RecoveredVolume) -> Option<String> {
    let RecoveredVolume { name, message, snapshot_id, .. } = volume;
    let age = time::ago(volume.snapshot_at.as_ref()).to_lowercase();
    let replay = match volume.replay.as_ref().and_then(|replay| replay.time) {
        Some(until) => format!(", and replayed the log to {}", time::exact(Some(&until))),
        None => String::new(),
    };
    let text = match volume.state() {
        State::Pending => return None,
        State::Unspecified if message.is_empty() => return None,
        State::Restoring => return Some(format!("Restoring {name}")),
        State::Unspecified => format!("Skipping {name}"),
        State::Restored => {
            format!("Restored {name} from snapshot {snapshot_id:.8} ({age}){replay}")
        }
        State::Kept => format!("Keeping {name}"),
        State::Empty => format!("Starting with an empty {name}"),
        State::Failed => format!("Cannot restore {name}"),
    };
    Some(if message.is_empty() { text } else { format!("{text}: {message}") })
}

async fn wait_for_services(client: &Client) -> anyhow::Result<()> {
    output::warnings(&status_with_retry(client).await?.notes);
    output::line("Starting the services")?;

    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        let status = status_with_retry(client).await?;
        let services = status.services.unwrap_or_default();
        if services.healthy == services.total {
            return Ok(());
        }

        let alerts = status.alerts.iter();
        let mut alerts = alerts
            .filter(|alert| alert.subject.iter().any(|subject| subject.kind == "service"))
            .peekable();
        if alerts.peek().is_some() || Instant::now() > deadline {
            alerts.for_each(|alert| output::note(output::capitalized(&alert.summary)));
            bail!(
                "the cluster has started, but only {} of {} services are healthy so far; see \"ctl status\"",
                services.healthy,
                services.total
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
