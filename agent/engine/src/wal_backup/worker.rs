//! Runs the continuous backup of one volume: one loop reads its log, and another uploads and reports.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{system_time, timestamp};
use shoal_proto::v1::{ReportWalRequest, WalAssignment, WalChain};
use shoal_proto::volume::recovery_key::without_key_directory;
use shoal_spawn::sync::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::follower::{FollowError, Follower, Gap};
use super::keep_size::{self, KeepSize};
use super::spool::{Progress, Spool};
use super::uploader::{Parent, Repository};
use crate::backup::{self, BackupError};
use crate::container;
use crate::node::Node;
use crate::postgres::{DataDir, PostgresError};

const READ_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between uploads, and so about the writes that a lost node costs.
const UPLOAD_INTERVAL: Duration = Duration::from_secs(60);
/// Delay before a failed upload or report is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(15);
/// Interval between listings of the repository.
const AUDIT_INTERVAL: Duration = Duration::from_secs(3600);
/// Time for the last upload of a backup that has ended.
const FINISH_TIMEOUT: Duration = Duration::from_secs(300);

/// Controls a running backup, which ends when this is dropped.
pub(super) struct Handle {
    worker: Arc<Worker>,
    _end: DropGuard,
}

struct Worker {
    node: Node,
    assignment: watch::Sender<WalAssignment>,
    reading: Mutex<Reading>,
    /// Starts the next upload at once.
    wake: Notify,
    /// The start of the last round of an upload and a report that has ended.
    finished_round: watch::Sender<Instant>,
    is_turned_off: AtomicBool,
}

/// The state of the reading loop.
struct Reading {
    follower: Follower,
    keep_size: KeepSize,
    /// Where the data directory is in the volume. Each round searches again.
    data_path: Option<PathBuf>,
    /// Why the last read has failed.
    error: Option<FollowError>,
}

impl Reading {
    fn is_unsupported(&self) -> bool {
        matches!(self.error, Some(FollowError::Postgres(PostgresError::Unsupported(_))))
    }
}

/// The state of the uploading loop.
struct Uploading {
    /// The facts that the leader has yet to accept.
    report: ReportWalRequest,
    parent: Option<Parent>,
    audit_at: Instant,
}

fn location(assignment: &WalAssignment) -> &str {
    assignment.job.as_ref().map_or("", backup::location)
}

impl Handle {
    pub(super) fn start(node: Node, assignment: WalAssignment) -> Self {
        let history = assignment.job.as_ref().map_or("", |job| &job.history);
        let last = assignment.chains.last().filter(|last| last.history == history && !last.lost);
        let progress = last.map(|last| Progress {
            chain: last.id.clone(),
            cursor: last.cursor.unwrap_or_default(),
            until: system_time(&last.saved_until.unwrap_or_default()),
        });

        let follower = Follower::new(Spool::new(&node.data_dir), progress);
        let worker = Arc::new(Worker {
            node,
            assignment: watch::Sender::new(assignment),
            reading: Mutex::new(Reading {
                follower,
                keep_size: KeepSize::default(),
                data_path: None,
                error: None,
            }),
            wake: Notify::new(),
            finished_round: watch::Sender::new(Instant::now()),
            is_turned_off: AtomicBool::new(false),
        });
        let end = CancellationToken::new();
        shoal_spawn::task(Arc::clone(&worker).run(end.clone()));
        Self { worker, _end: end.drop_guard() }
    }

    /// Returns whether `new` is about the same data and the same destination.
    pub(super) fn can_continue_as(&self, new: &WalAssignment) -> bool {
        let old = self.worker.assignment.borrow();
        old.copy_id == new.copy_id
            && without_key_directory(location(&old)) == without_key_directory(location(new))
    }

    pub(super) fn update(&self, new: &WalAssignment) {
        let old = self.worker.assignment.send_replace(new.clone());
        // The window of a first base begins with the next report.
        if new.needed.len() > old.needed.len() {
            self.worker.wake.notify_one();
        }
    }

    /// Ends the backup, and gives the database its own setting back if the volume is still here.
    pub(super) fn turn_off(self) {
        self.worker.is_turned_off.store(true, Ordering::Relaxed);
    }

    /// Starts a round, and returns a future that waits for its end.
    pub(super) fn save_now(&self) -> impl Future<Output = ()> + use<> {
        let requested_at = Instant::now();
        let mut finished = self.worker.finished_round.subscribe();
        self.worker.wake.notify_one();
        async move { _ = finished.wait_for(|started_at| *started_at >= requested_at).await }
    }
}

impl Worker {
    async fn run(self: Arc<Self>, end: CancellationToken) {
        let report = ReportWalRequest::default();
        let mut uploading = Uploading { report, parent: None, audit_at: Instant::now() };
        tokio::select! {
            () = end.cancelled() => {}
            () = self.keep_reading() => {}
            () = self.keep_uploading(&mut uploading) => {}
        }

        // A restore or a removal has ended the backup. The last minute before it may be wanted.
        _ = timeout(FINISH_TIMEOUT, self.round(&mut uploading)).await;
    }

    /// Opens the database, after checking that the volume is still the assigned copy. Blocks.
    fn open_database(&self, known: Option<PathBuf>) -> Result<DataDir, PostgresError> {
        let (name, copy_id) = {
            let assignment = self.assignment.borrow();
            (assignment.name.clone(), assignment.copy_id.clone())
        };
        let root = self.volume_dir(&name, &copy_id).map_err(std::io::Error::other)?;
        known
            .and_then(|path| DataDir::reopen(&root, &path))
            .map_or_else(|| DataDir::find(&root), Ok)
    }

    fn volume_dir(&self, name: &str, copy_id: &str) -> anyhow::Result<PathBuf> {
        let resolve = |path: &Path| Ok(container::trusted_path(&self.node, path)?.resolved);
        match self.node.volumes.locate_in_use(name, copy_id)? {
            Some(path) => resolve(&path),
            None => Ok(self.node.volumes.path(name)),
        }
    }

    async fn keep_reading(&self) {
        loop {
            sleep(READ_INTERVAL).await;
            let mut reading = self.reading.lock().await;
            let chain_of = |follower: &Follower| Some(follower.progress.as_ref()?.chain.clone());
            let before = (chain_of(&reading.follower), reading.follower.spool.has_backlog());
            self.read(&mut reading).await;

            // A new chain needs a base, and a complete part need not wait.
            let (chain, has_backlog) =
                (chain_of(&reading.follower), reading.follower.spool.has_backlog());
            if chain != before.0 || (has_backlog && !before.1) {
                self.wake.notify_one();
            }
        }
    }

    /// Spools the new log. Holds no file open afterwards, so that the volume can be unmounted.
    async fn read(&self, reading: &mut Reading) {
        let data = match block_in_place(|| self.open_database(reading.data_path.take())) {
            Ok(data) => data,
            Err(error) => return reading.error = Some(error.into()),
        };
        reading.data_path = Some(data.path.clone());
        reading.error = block_in_place(|| reading.follower.follow(&data, SystemTime::now())).err();

        let name = self.assignment.borrow().name.clone();
        let is_needed = !self.is_turned_off.load(Ordering::Relaxed) && !reading.is_unsupported();
        if is_needed {
            reading.keep_size.maintain(&self.node, &name, &data).await;
        } else if let Err(error) = block_in_place(|| keep_size::reset(&self.node, &name, &data)) {
            tracing::debug!(volume = name, %error, "cannot reset wal_keep_size");
        }
    }

    async fn keep_uploading(&self, uploading: &mut Uploading) {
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
    async fn round(&self, uploading: &mut Uploading) -> bool {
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
            let uploaded = repository.upload(&upload, &service, uploading.parent.take()).await;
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
