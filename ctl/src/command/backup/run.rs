//! Implements `ctl backup run` and `ctl stack backup`. The leader runs the backup.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;
use clap::Args;
use shoal_proto::ByteSize;
use shoal_proto::v1::backup_runs_client::BackupRunsClient;
use shoal_proto::v1::{
    BackupRun, BackupRunPhase as Phase, BackupRunVolume, GetBackupRunRequest, Operation,
    StartBackupRunRequest,
};
use shoal_rpc::client::{MAX_MESSAGE, Transport};

use crate::cli::accept::AcceptFlag;
use crate::cli::timeout::TimeoutFlag;
use crate::client::Client;
use crate::stream_resume::with_retry;
use crate::ui::consent::with_consent;
use crate::ui::{output, waits};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Options for `ctl backup run` and `ctl stack backup`.
#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct Run {
    /// Print the backup's ID and do not wait for it
    #[arg(short, long)]
    detach: bool,
    #[command(flatten)]
    timeout: TimeoutFlag,
    #[command(flatten)]
    accept: AcceptFlag,
}

impl Run {
    /// Backs up `stack`, or the cluster if it is empty.
    pub(crate) async fn run(self, client: &Client, stack: String) -> anyhow::Result<ExitCode> {
        let request = StartBackupRunRequest { stack };
        let mut consent = self.accept.consent();
        let started = with_consent(client, &mut consent, async |client| {
            runs(client).start_backup_run(request.clone()).await
        })
        .await?;
        let id = started.into_inner().id;

        if !self.detach {
            self.timeout.limit(wait(client, &id)).await?;
        }
        output::line(output::short(&id, false))?;
        Ok(ExitCode::SUCCESS)
    }
}

pub(super) fn runs(client: &Client) -> BackupRunsClient<Transport> {
    BackupRunsClient::new(client.transport()).max_decoding_message_size(MAX_MESSAGE)
}

/// Shows a run's progress on standard error until it ends.
///
/// # Errors
///
/// Fails if any part of the backup fails, and on Ctrl-C, after which the run continues.
async fn wait(client: &Client, id: &str) -> anyhow::Result<()> {
    let short = output::short(id, false);
    let is_this_run = |operation: &Operation| operation.id.ends_with(&*short);
    let run = tokio::select! {
        run = follow(client, id) => run?,
        never = waits::report_blockers(client, "", is_this_run, output::note) => match never {},
        _ = tokio::signal::ctrl_c() => bail!("interrupted; backup {short} continues, see \"ctl backup ls\""),
    };
    match (run.phase(), &run.saved) {
        (Phase::Succeeded, _) => Ok(()),
        _ if !run.cancellation.is_empty() => bail!("backup {short} was {}", run.cancellation),
        (_, Some(_)) => bail!("backup {short} is incomplete: {}", run.error),
        (_, None) => bail!("backup {short} failed: {}", run.error),
    }
}

async fn follow(client: &Client, id: &str) -> anyhow::Result<BackupRun> {
    let (mut runs, mut shown) = (runs(client), BTreeSet::new());
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let get = async || runs.get_backup_run(GetBackupRunRequest { id: id.to_owned() }).await;
        let run = with_retry(get).await?.into_inner().run.unwrap_or_default();
        describe(&run).into_iter().filter(|line| shown.insert(line.clone())).for_each(output::note);
        if run.ended_at.is_some() {
            return Ok(run);
        }
    }
}

/// Describes everything that a run has done so far.
fn describe(run: &BackupRun) -> Vec<String> {
    let mut lines: Vec<String> = run.volumes.iter().flat_map(describe_volume).collect();
    match run.phase() {
        Phase::Queued => lines.push("Waiting for an earlier backup".to_owned()),
        Phase::State => lines.push("Saving the state and the images".to_owned()),
        _ => {}
    }

    if let Some(saved) = &run.saved {
        let result = saved.result.clone().unwrap_or_default();
        let size = ByteSize(result.size_bytes);
        let count = saved.images.len();
        let plural = if count == 1 { "" } else { "s" };
        lines.push(format!("Saved the state and {count} image{plural} ({size})"));
        let deleted = result.deleted.iter().map(|id| output::short(id, false));
        lines.extend(deleted.map(|id| format!("Deleted expired backup {id}")));
        lines.extend(result.warnings.iter().map(|warning| format!("warning: {warning}")));
    }
    lines.extend(run.warnings.iter().map(|warning| format!("warning: {warning}")));
    lines
}

fn describe_volume(volume: &BackupRunVolume) -> Vec<String> {
    let BackupRunVolume { name, node, error, .. } = volume;
    let mut lines = Vec::new();
    if !volume.operation_id.is_empty() {
        lines.push(format!("Backing up {name} on {node}"));
    }
    if !error.is_empty() {
        lines.push(format!("Cannot back up {name}: {error}"));
    }

    if volume.is_unwritten() {
        lines.push(format!("Skipped {name}, to which nothing was written"));
    }

    let Some(result) = volume.snapshot() else { return lines };
    let size = ByteSize(result.size_bytes);
    lines.push(format!("Saved {name} as snapshot {:.8} ({size})", result.snapshot_id));
    lines.extend(
        result.deleted.iter().map(|id| format!("Deleted expired snapshot {id:.8} of {name}")),
    );
    lines.extend(result.warnings.iter().map(|warning| format!("warning: {name}: {warning}")));
    if !result.inconsistency.is_empty() {
        lines.push(format!(
            "warning: the snapshot of {name} may be inconsistent: {}; for a database, set \
             x-shoal-backup.dump",
            result.inconsistency
        ));
    }
    lines
}
