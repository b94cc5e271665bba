//! Reports build progress to the client: step states and timings, command output and warnings.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::SystemTime;

use bytes::Bytes;
use shoal_lock::{Mutex, MutexGuard};
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::build_progress::Progress;
use shoal_proto::v1::build_step::State;
use shoal_proto::v1::{BuildLog, BuildProgress, BuildStep, BuildWarning, CachedFiles};
use tokio::sync::mpsc;

use super::run::Output;
use super::run::secret_mask::Mask;
use crate::progress::{LayerState, PullEvent};

/// Maximum bytes of a failed command's output to include in the error. gRPC sends errors in a
/// header.
const MAX_TAIL_BYTES: usize = 1500;
/// Number of transferred bytes between two progress updates.
const TRANSFER_REPORT_BYTES: u64 = 8 << 20;

/// A progress reporter. Clones report to the same client.
#[derive(Clone)]
pub(super) struct Reporter {
    sender: mpsc::Sender<BuildProgress>,
    next: Arc<AtomicU32>,
    /// The running steps by step number.
    running: Arc<Mutex<BTreeMap<u32, BuildStep>>>,
}

/// A progress handle for one step. Nothing is reported until the step starts or finishes.
pub(super) struct StepReporter {
    report: Reporter,
    step: BuildStep,
}

fn to_message(progress: Progress) -> BuildProgress {
    BuildProgress { progress: Some(progress) }
}

impl Reporter {
    pub(super) fn new(sender: mpsc::Sender<BuildProgress>) -> Self {
        Self { sender, next: Arc::default(), running: Arc::default() }
    }

    /// Sends a progress message. A slow client applies backpressure. Send errors are ignored
    /// because a disconnect cancels the build.
    async fn send(&self, progress: Progress) {
        let _ = self.sender.send(to_message(progress)).await;
    }

    pub(super) async fn warn(&self, warning: BuildWarning) {
        self.send(Progress::Warning(warning)).await;
    }

    /// Reports which files of a remote context the node already has.
    pub(super) async fn report_cached_files(&self, files: CachedFiles) {
        self.send(Progress::CachedFiles(files)).await;
    }

    pub(super) fn step(&self, name: String) -> StepReporter {
        let number = self.next.fetch_add(1, Ordering::Relaxed) + 1;
        StepReporter {
            report: self.clone(),
            step: BuildStep { number, name, ..BuildStep::default() },
        }
    }

    fn running(&self) -> MutexGuard<'_, BTreeMap<u32, BuildStep>> {
        self.running.lock()
    }

    /// Marks all running steps as cancelled after another step has failed.
    pub(super) async fn cancel(&self) {
        let running = std::mem::take(&mut *self.running());
        for mut step in running.into_values() {
            step.set_state(State::Canceled);
            step.ended_at = Some(timestamp(SystemTime::now()));
            self.send(Progress::Step(step)).await;
        }
    }

    /// Returns a blocking writer that streams an archive to the client.
    pub(super) fn archive(&self) -> impl io::Write + Send + 'static {
        ArchiveWriter(self.sender.clone())
    }
}

impl StepReporter {
    pub(super) async fn start(&mut self) {
        if self.step.state() == State::Running {
            return;
        }
        self.step.started_at = Some(timestamp(SystemTime::now()));
        self.step.set_state(State::Running);
        self.report.running().insert(self.step.number, self.step.clone());
        self.report.send(Progress::Step(self.step.clone())).await;
    }

    /// Adds a message from the builder to the step's output.
    pub(super) async fn note(&self, text: &str) {
        let log = BuildLog { step: self.step.number, data: text.into(), is_stderr: true };
        self.report.send(Progress::Log(log)).await;
    }

    /// Marks the step as done or cached.
    pub(super) async fn finish(mut self, is_cached: bool) {
        self.step.set_state(if is_cached { State::Cached } else { State::Done });
        self.send_final().await;
    }

    pub(super) async fn fail(mut self, error: &str) {
        self.step.set_state(State::Failed);
        self.step.error = error.to_owned();
        self.send_final().await;
    }

    async fn send_final(&mut self) {
        let now = Some(timestamp(SystemTime::now()));
        self.step.started_at = self.step.started_at.or(now);
        self.step.ended_at = now;
        self.report.running().remove(&self.step.number);
        self.report.send(Progress::Step(self.step.clone())).await;
    }

    /// Sets the number of transferred bytes that the step's final state reports.
    pub(super) fn set_current_bytes(&mut self, bytes: u64) {
        self.step.current_bytes = bytes;
    }

    /// Returns a callback that reports the number of bytes transferred so far.
    pub(super) fn transfer_progress(&self) -> impl FnMut(u64) + Send + Unpin + use<> {
        let sender = self.report.sender.clone();
        let mut step = self.step.clone();
        move |bytes| {
            if bytes >= step.current_bytes + TRANSFER_REPORT_BYTES {
                step.current_bytes = bytes;
                let _ = sender.try_send(to_message(Progress::Step(step.clone())));
            }
        }
    }

    /// Returns a callback that reports pull progress. Updates are dropped if the client is slow.
    pub(super) fn pull_progress(&self) -> impl FnMut(PullEvent) + Send + use<> {
        let sender = self.report.sender.clone();
        let mut step = self.step.clone();
        let mut layers = BTreeMap::new();
        move |event| {
            let PullEvent::Layer(layer) = event else { return };
            let current =
                if layer.state == LayerState::Exists { layer.total } else { layer.current };
            layers.insert(layer.digest, (current, layer.total));
            step.current_bytes =
                layers.values().map(|(current, _)| *current).fold(0, u64::saturating_add);
            step.total_bytes =
                layers.values().map(|(_, total)| *total).fold(0, u64::saturating_add);
            let _ = sender.try_send(to_message(Progress::Step(step.clone())));
        }
    }

    /// Forwards a command's output with secrets redacted until the stream ends. Returns the tail of
    /// the output.
    pub(super) async fn forward_output(
        &self,
        mut output: mpsc::Receiver<Output>,
        secrets: &[Arc<[u8]>],
    ) -> String {
        let mask = || Mask::new(secrets.iter().map(|secret| &secret[..]));
        let mut masks = [mask(), mask()];
        let mut tail = VecDeque::new();
        while let Some(next) = output.recv().await {
            let (is_stderr, bytes) = match next {
                Output::Stdout(bytes) => (false, bytes),
                Output::Stderr(bytes) => (true, bytes),
            };
            let shown = masks[usize::from(is_stderr)].add(bytes);
            self.log(shown, is_stderr, &mut tail).await;
        }
        for (is_stderr, mask) in [false, true].into_iter().zip(&mut masks) {
            self.log(mask.finish(), is_stderr, &mut tail).await;
        }
        let tail: Vec<u8> = tail.into();
        String::from_utf8_lossy(&tail).into_owned()
    }

    async fn log(&self, data: Vec<u8>, is_stderr: bool, tail: &mut VecDeque<u8>) {
        if data.is_empty() {
            return;
        }
        tail.extend(&data);
        tail.drain(..tail.len().saturating_sub(MAX_TAIL_BYTES));
        let log = BuildLog { step: self.step.number, data, is_stderr };
        self.report.send(Progress::Log(log)).await;
    }
}

struct ArchiveWriter(mpsc::Sender<BuildProgress>);

impl io::Write for ArchiveWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = to_message(Progress::Archive(Bytes::copy_from_slice(bytes)));
        self.0.blocking_send(chunk).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
