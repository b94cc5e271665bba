//! Runs the continuous backup of one volume: one loop reads its log, and another uploads and reports.

mod reading;
mod uploading;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use shoal_proto::api::time::system_time;
use shoal_proto::v1::WalAssignment;
use shoal_proto::volume::recovery_key::without_key_directory;
use shoal_proto::volume::wal::SigningKey;
use shoal_spawn::sync::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::follower::Follower;
use super::spool::{Progress, Spool};
use crate::backup;
use crate::node::Node;
use reading::Reading;
use uploading::Uploading;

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
            reading: Mutex::new(Reading::new(follower)),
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
        let Some(key) = SigningKey::generate() else {
            return tracing::error!("cannot create the key that signs the log of a database");
        };
        let mut uploading = Uploading::new(key);
        tokio::select! {
            () = end.cancelled() => {}
            () = self.keep_reading() => {}
            () = self.keep_uploading(&mut uploading) => {}
        }

        // A restore or a removal has ended the backup. The last minute before it may be wanted.
        _ = timeout(FINISH_TIMEOUT, self.round(&mut uploading)).await;
    }
}
