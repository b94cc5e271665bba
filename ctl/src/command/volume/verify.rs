//! Implements `ctl volume verify`. The managers keep the request, so it outlives this process.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use shoal_proto::ByteSize;
use shoal_proto::v1::{
    ClusterVolume, GetNodeRequest, MirrorReport, MirrorVerification, MirrorVerificationResult,
    NodeState, VerifyVolumeRequest,
};
use tokio::signal::ctrl_c;
use tokio::time::sleep;

use super::records;
use crate::cli::timeout::TimeoutFlag;
use crate::client::Client;
use crate::stream_resume::with_retry;
use crate::ui::batch_errors::Batch;
use crate::ui::confirm::accept;
use crate::ui::output;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a request may be unable to advance before the command fails. A failover takes less.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(60);

/// Options for `ctl volume verify`.
#[derive(Debug, Args)]
#[command(
    after_help = "The copies are compared while the services run. The command fails if they differ, \
    or if the mirror is unable to compare them for a minute. The request then stays in effect, as it \
    does after Ctrl-C.\n\n\
    Examples:\n  ctl volume verify shop_data\n  ctl volume verify shop_data --repair-filesystem"
)]
pub(crate) struct Verify {
    /// Volume names
    #[arg(required = true, value_parser = NonEmptyStringValueParser::new())]
    volumes: Vec<String>,
    /// Stop the services and repair the filesystem, which may discard damaged files. Waits only for
    /// the repair
    #[arg(long)]
    repair_filesystem: bool,
    /// Exit immediately instead of waiting for the result
    #[arg(short, long)]
    detach: bool,
    #[command(flatten)]
    timeout: TimeoutFlag,
    /// Do not prompt before repairing the filesystem
    #[arg(short, long, requires = "repair_filesystem")]
    force: bool,
}

/// How far a request has got.
#[derive(Debug, PartialEq, Eq)]
enum Progress {
    Running(String),
    /// The request cannot advance at present, for this reason.
    Blocked(String),
    Succeeded(String),
    Failed(String),
}

pub(super) async fn run(client: &mut Client, args: Verify) -> anyhow::Result<ExitCode> {
    let Verify { volumes, repair_filesystem, detach, timeout, force } = args;
    if repair_filesystem {
        output::note(
            "warning: the repair stops the volume's services, and may discard damaged files",
        );
        accept(&format!("repair the filesystem of {}", volumes.join(", ")), force)?;
    }

    let (mut batch, mut requests) = (Batch::new(), Vec::new());
    for volume in volumes {
        let request = VerifyVolumeRequest { volume, repair_filesystem };
        let response = client.control.verify_volume(request).await;
        requests.extend(batch.value(response).map(tonic::Response::into_inner));
    }

    for requested in &requests {
        let result = match detach {
            true => Ok(requested.name.clone()),
            false => tokio::select! {
                result = timeout.limit(wait(client, requested, repair_filesystem)) => result,
                _ = ctrl_c() => bail!("interrupted; the request stays in effect"),
            },
        };
        batch.add(result, |line| line)?;
    }
    Ok(batch.code)
}

/// Shows the progress of the request that returned the record `requested`, and returns its result.
async fn wait(
    client: &mut Client,
    requested: &ClusterVolume,
    is_repair: bool,
) -> anyhow::Result<String> {
    let (mut advanced_at, mut shown) = (Instant::now(), String::new());
    loop {
        let record = current_record(client, requested).await?;
        let progress = match is_repair {
            true => repair_progress(&record, primary_report(client, &record).await?.as_ref()),
            false => verification_progress(requested, &record),
        };

        let text = match progress {
            Progress::Succeeded(result) => return Ok(result),
            Progress::Failed(error) => bail!(error),
            Progress::Running(text) => {
                advanced_at = Instant::now();
                text
            }
            Progress::Blocked(reason) if advanced_at.elapsed() > BLOCKED_TIMEOUT => {
                bail!("gave up waiting for volume {}: {reason}", record.name)
            }
            Progress::Blocked(reason) => format!("Waiting for {}: {reason}", record.name),
        };
        if text != shown {
            output::note(&text);
            shown = text;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Fetches the latest record of the mirror that `requested` describes.
async fn current_record(
    client: &mut Client,
    requested: &ClusterVolume,
) -> anyhow::Result<ClusterVolume> {
    let mirror_id = |record: &ClusterVolume| record.mirror.as_ref().map(|mirror| mirror.id.clone());
    let listed = with_retry(async || records::list(client).await).await?;
    let found = listed.into_iter().find(|record| mirror_id(record) == mirror_id(requested));
    found.with_context(|| format!("the mirror of {} was removed or replaced", requested.name))
}

/// Returns the primary's last report, which alone says whether the filesystem is mounted.
async fn primary_report(
    client: &mut Client,
    record: &ClusterVolume,
) -> anyhow::Result<Option<MirrorReport>> {
    let request = || GetNodeRequest { node: record.node_id.clone() };
    let response = with_retry(async || client.control.get_node(request()).await).await?;

    let status = response.into_inner().node.and_then(|node| node.status);
    let ready = status.filter(|status| status.state() == NodeState::Ready);
    let mirror = record.mirror.as_ref();
    Ok(ready.zip(mirror).and_then(|(mut status, mirror)| status.mirrors.remove(&mirror.id)))
}

/// Judges a verification by comparing the current `record` with `requested`, the record at the time
/// of the request.
fn verification_progress(requested: &ClusterVolume, record: &ClusterVolume) -> Progress {
    let name = &record.name;
    let before = records::verification(requested).cloned().unwrap_or_default();
    let now = records::verification(record).cloned().unwrap_or_default();
    // The request ended any running verification, so a later result has seen every block since.
    if now.run > before.run && now.finished_at != before.finished_at {
        return verification_result(record, &now);
    }

    let status = record.mirror_status.clone().unwrap_or_default();
    let mirror = record.mirror.clone().unwrap_or_default();
    if mirror.primary_unreadable {
        return Progress::Failed(format!("cannot verify volume {name}: {}", status.message));
    }
    if !now.requested {
        return Progress::Blocked("the request was dropped; run the command again".to_owned());
    }

    match (status.verification_percent, status.resync_percent) {
        (Some(percent), _) => {
            Progress::Running(format!("Comparing the copies of {name} ({percent}%)"))
        }
        (None, Some(percent)) => {
            Progress::Running(format!("Waiting for the resync of {name} ({percent}%)"))
        }
        (None, None) if status.message.is_empty() => {
            Progress::Blocked("the verification has not begun".to_owned())
        }
        (None, None) => Progress::Blocked(format!("it is {status}")),
    }
}

fn verification_result(record: &ClusterVolume, verification: &MirrorVerification) -> Progress {
    let (name, size) = (&record.name, ByteSize(verification.differing_bytes));
    match verification.result() {
        MirrorVerificationResult::Equal => {
            Progress::Succeeded(format!("The copies of {name} are equal"))
        }
        MirrorVerificationResult::Repaired => Progress::Failed(format!(
            "the copies of {name} differed in {size}, and have been repaired; look for disk errors \
             on both nodes"
        )),
        MirrorVerificationResult::Different | MirrorVerificationResult::Unspecified => {
            let next = match records::repair_nodes(record) {
                Some((source, target)) => {
                    format!("the copy on {target} is being repaired from {source}")
                }
                None => format!(
                    "neither is known to be right, so look at both as \"ctl status\" describes, and \
                     choose the copy to keep with \"ctl volume adopt {name} --node NODE\" \
                     (primary: {}, standby: {})",
                    record.node_name,
                    records::standby(record).map_or("none", |standby| &standby.node_name)
                ),
            };
            Progress::Failed(format!("the copies of {name} differ in {size}; {next}"))
        }
    }
}

/// Judges a repair by the record and by the `report` of a primary that is ready.
fn repair_progress(record: &ClusterVolume, report: Option<&MirrorReport>) -> Progress {
    let name = &record.name;
    let is_pending = record.mirror.as_ref().is_some_and(|mirror| mirror.filesystem_repair != 0);
    let is_usable = |report: &&MirrorReport| report.primary && !report.suspended && !report.stalled;

    match report.filter(is_usable) {
        Some(report) if is_pending && report.error.is_empty() => {
            Progress::Running(format!("Repairing the filesystem of {name}"))
        }
        // A running check is reported as an error without a filesystem problem.
        Some(report) if is_pending && report.filesystem_problem.is_empty() => {
            Progress::Running(format!("Repairing {name}: {}", report.error))
        }
        Some(report) if !report.error.is_empty() && (is_pending || !report.mounted) => {
            Progress::Blocked(format!("{} reports: {}", record.node_name, report.error))
        }
        Some(report) if !report.mounted => {
            Progress::Blocked("the filesystem is not mounted yet".to_owned())
        }
        // This is not yet a failure: if filesystem errors kept the volume from growing, the resize
        // is retried after the mount.
        Some(report) if !report.filesystem_problem.is_empty() => Progress::Blocked(format!(
            "a problem remains after the repair: {}",
            report.filesystem_problem
        )),
        Some(_) => Progress::Succeeded(repair_summary(record)),
        None => {
            Progress::Blocked(format!("it is {}", record.mirror_status.clone().unwrap_or_default()))
        }
    }
}

/// Says where a repair has left its log and the files that it took out of the volume.
fn repair_summary(record: &ClusterVolume) -> String {
    let id = record.mirror.as_ref().map_or("", |mirror| &mirror.id);
    format!(
        "Repaired the filesystem of {}. Files may be missing, so check the application's data. On \
         {}, the agent's directory volumes/.mirrors/{id} has the changes in e2fsck.log, and any \
         rescued files in mnt/lost+found",
        record.name, record.node_name
    )
}

#[cfg(test)]
mod tests {
    use shoal_proto::Timestamp;
    use shoal_proto::v1::MirrorVerificationResult::{Different, Equal, Repaired};
    use shoal_proto::v1::{MirrorStandby, MirrorStatus, VolumeMirror, VolumeProtection};

    use super::*;

    type Edit = fn(&mut VolumeMirror, &mut MirrorStatus);

    /// Returns the response to a request for a volume whose last result was equal, after `edit`.
    fn record(edit: Edit) -> ClusterVolume {
        let verification = MirrorVerification {
            requested: true,
            run: 3,
            result: Equal.into(),
            finished_at: Some(Timestamp::default()),
            ..MirrorVerification::default()
        };
        let standby = MirrorStandby { node_name: "n2".into(), ..MirrorStandby::default() };
        let mut mirror = VolumeMirror {
            verification: Some(verification),
            standby: Some(standby),
            ..VolumeMirror::default()
        };
        let mut status = MirrorStatus::default();
        edit(&mut mirror, &mut status);

        ClusterVolume {
            name: "data".into(),
            node_id: "1".into(),
            node_name: "n1".into(),
            mirror: Some(mirror),
            mirror_status: Some(status),
            ..ClusterVolume::default()
        }
    }

    fn finish(mirror: &mut VolumeMirror, result: MirrorVerificationResult) {
        mirror.verification = Some(MirrorVerification {
            run: 4,
            result: result.into(),
            finished_at: Some(Timestamp { seconds: 60, nanos: 0 }),
            ..MirrorVerification::default()
        });
    }

    #[track_caller]
    fn assert_progress(progress: &Progress, variant: &str, text: &str) {
        let shown = format!("{progress:?}");
        assert!(shown.starts_with(variant) && shown.contains(text), "{shown}");
    }

    #[test]
    fn only_a_new_equal_result_succeeds() {
        let cases: [(&str, &str, Edit); 10] = [
            ("Blocked", "has not begun", |_, _| {}),
            ("Blocked", "dropped", |mirror, _| mirror.verification = None),
            ("Blocked", "it is degraded: n2 is down", |_, status| {
                status.set_protection(VolumeProtection::Degraded);
                status.message = "n2 is down".into();
            }),
            ("Running", "resync of data (5%)", |_, status| status.resync_percent = Some(5)),
            ("Running", "copies of data (40%)", |mirror, status| {
                mirror.verification.get_or_insert_default().run = 4;
                status.verification_percent = Some(40);
            }),
            ("Succeeded", "are equal", |mirror, _| finish(mirror, Equal)),
            ("Failed", "have been repaired", |mirror, _| finish(mirror, Repaired)),
            ("Failed", "ctl volume adopt data", |mirror, _| finish(mirror, Different)),
            ("Failed", "n2 is being repaired from n1", |mirror, _| {
                finish(mirror, Different);
                mirror.trusted_node_id = "1".into();
            }),
            ("Failed", "cannot verify", |mirror, _| mirror.primary_unreadable = true),
        ];
        for (variant, text, edit) in cases {
            let progress = verification_progress(&record(|_, _| {}), &record(edit));
            assert_progress(&progress, variant, text);
        }
    }

    #[test]
    fn repair_succeeds_once_the_filesystem_is_mounted_without_a_problem() {
        type ReportEdit = fn(&mut MirrorReport);
        let pending: Edit = |mirror, _| mirror.filesystem_repair = 7;
        let done: Edit = |_, _| {};
        let cases: [(&str, &str, Edit, ReportEdit); 7] = [
            ("Running", "Repairing", pending, |_| {}),
            ("Running", "checking", pending, |report| report.error = "checking".into()),
            ("Blocked", "check failed", pending, |report| {
                report.error = "check failed".into();
                report.filesystem_problem = "damaged".into();
            }),
            ("Blocked", "it is", pending, |report| report.stalled = true),
            ("Blocked", "not mounted", done, |report| report.mounted = false),
            ("Blocked", "remains", done, |report| report.filesystem_problem = "errors".into()),
            ("Succeeded", "Repaired", done, |_| {}),
        ];
        for (variant, text, edit, edit_report) in cases {
            let mut report = MirrorReport { primary: true, mounted: true, ..Default::default() };
            edit_report(&mut report);
            assert_progress(&repair_progress(&record(edit), Some(&report)), variant, text);
        }
    }
}
