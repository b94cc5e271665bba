//! The loop that uploads the spool, reports to the leader and audits the repository.

use std::time::Duration;

use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{ReportWalRequest, WalAssignment, WalChain};
use shoal_proto::volume::wal::SigningKey;
use tokio::time::{Instant, sleep_until};

use super::{Worker, location};
use crate::backup::BackupError;
use crate::wal_backup::follower::Gap;
use crate::wal_backup::repository::{Parent, Repository};
use crate::wal_backup::spool::Progress;

/// Interval between uploads, and so about the writes that a lost node costs.
const UPLOAD_INTERVAL: Duration = Duration::from_secs(60);
/// Delay before a failed upload or report is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(15);
/// Interval between listings of the repository.
const AUDIT_INTERVAL: Duration = Duration::from_secs(3600);

/// The state of the uploading loop.
pub(super) struct Uploading {
    /// The facts that the leader has yet to accept.
    report: ReportWalRequest,
    key: SigningKey,
    parent: Option<Parent>,
    audit_at: Instant,
}

impl Uploading {
    pub(super) fn new(key: SigningKey) -> Self {
        Self { report: ReportWalRequest::default(), key, parent: None, audit_at: Instant::now() }
    }
}

impl Worker {
    pub(super) async fn keep_uploading(&self, uploading: &mut Uploading) {
        loop {
            let started_at = Instant::now();
            let has_succeeded = self.round(uploading).await;
            self.finished_round.send_replace(started_at);

            if has_succeeded && uploading.audit_at <= Instant::now() {
                self.audit(uploading).await;
            }
            let next_at = match has_succeeded {
                true => started_at + UPLOAD_INTERVAL,
                false => Instant::now() + RETRY_INTERVAL,
            };
            tokio::select! {
                () = sleep_until(next_at) => {}
                () = self.wake.notified() => {}
            }
        }
    }

    /// Reads, uploads and reports. Returns whether the repository and the leader have all that was read.
    pub(super) async fn round(&self, uploading: &mut Uploading) -> bool {
        let mut reading = self.reading.lock().await;
        reading.data_path = None;
        self.read(&mut reading).await;
        drop(reading);

        let assignment = self.assignment.borrow().clone();
        let uploaded = self.upload(&assignment, uploading).await;

        let mut reading = self.reading.lock().await;
        let report = &mut uploading.report;
        report.volume_id.clone_from(&assignment.volume_id);
        report.copy_id.clone_from(&assignment.copy_id);
        location(&assignment).clone_into(&mut report.location);
        report.signer = uploading.key.public_key();
        report.service.clone_from(&reading.keep_size.service);
        report.warning.clone_from(&reading.keep_size.warning);
        report.problem = match (&uploaded, &reading.error) {
            (Err(error), _) => error.to_string(),
            (Ok(()), Some(error)) => error.to_string(),
            (Ok(()), None) => String::new(),
        };
        report.unsupported = uploaded.is_ok() && reading.is_unsupported();
        if let Some(gap) = reading.follower.gap.take() {
            report.gap_reason = gap.to_string();
        }
        drop(reading);

        let request = &*report;
        let leader = &self.node.leader_client;
        let sent =
            leader.call(|mut client| async move { client.report_wal(request.clone()).await });
        let is_reported = sent.await.is_ok();
        if is_reported {
            *report = ReportWalRequest::default();
        }
        uploaded.is_ok() && is_reported
    }

    /// Uploads the spool in the order of the log, and adds what has been saved to the report.
    async fn upload(
        &self,
        assignment: &WalAssignment,
        uploading: &mut Uploading,
    ) -> Result<(), BackupError> {
        let mut reading = self.reading.lock().await;
        let uploads = reading.follower.spool.begin_uploads();
        let progress = reading.follower.progress.clone();
        let service = reading.keep_size.service.clone();
        drop(reading);

        let repository = Repository::new(&self.node, assignment);
        for upload in uploads {
            let parent = uploading.parent.take();
            let uploaded = repository.upload(&upload, &service, &uploading.key, parent).await;
            // The cause may be that the repository was emptied.
            let parent = uploaded.inspect_err(|_| uploading.audit_at = Instant::now())?;
            uploading.parent = Some(parent);
            self.reading.lock().await.follower.spool.mark_saved(&upload);
            add_progress(&mut uploading.report, assignment, upload.progress);
        }

        // The window of an idle database grows without an upload.
        if let Some(progress) = progress {
            add_progress(&mut uploading.report, assignment, progress);
        }
        Ok(())
    }

    /// Expires old log, and replaces the current chain if the repository has lost a part of it.
    async fn audit(&self, uploading: &mut Uploading) {
        let assignment = self.assignment.borrow().clone();
        if assignment.needed.is_empty() {
            return;
        }
        uploading.audit_at = Instant::now() + AUDIT_INTERVAL;
        let lost = match Repository::new(&self.node, &assignment).audit().await {
            Ok(lost) if lost.is_empty() => return,
            Ok(lost) => lost,
            Err(error) => {
                let volume = &assignment.name;
                return tracing::warn!(volume, %error, "cannot list the saved log of a database");
            }
        };

        let follower = &mut self.reading.lock().await.follower;
        if follower.progress.as_ref().is_some_and(|progress| lost.contains(&progress.chain)) {
            follower.end_chain(Gap::Lost);
        }
        uploading.report.gap_reason = Gap::Lost.to_string();
        uploading.report.lost_chains.extend(lost);
        self.wake.notify_one();
    }
}

fn add_progress(report: &mut ReportWalRequest, assignment: &WalAssignment, saved: Progress) {
    report.chains.retain(|chain| chain.id != saved.chain);
    report.chains.push(WalChain {
        id: saved.chain,
        history: assignment.job.as_ref().map(|job| job.history.clone()).unwrap_or_default(),
        cursor: Some(saved.cursor),
        saved_until: Some(timestamp(saved.until)),
        ..WalChain::default()
    });
}
