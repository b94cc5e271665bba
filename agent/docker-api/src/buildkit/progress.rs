//! Reports progress as BuildKit's status messages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::SystemTime;

use shoal_lock::Mutex;
use shoal_proto::Timestamp;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::build_step::State;
use shoal_proto::v1::{BuildLog, BuildStep};
use tokio::sync::mpsc;
use tonic::Status;

use super::llb::digest;
use super::messages::status::{StatusResponse, Vertex, VertexLog, VertexStatus, VertexWarning};

/// Number of messages buffered before the build waits for the client.
const BACKLOG: usize = 64;
/// The error by which clients recognize a canceled step.
const CANCELED: &str = "context canceled";

/// The progress of one solve. Clones report to the same client.
#[derive(Clone)]
pub(super) struct Reporter(Arc<Channel>);

struct Channel {
    /// Makes the digests of steps unique among the targets that a client displays together.
    solve_id: String,
    next_id: AtomicU32,
    sender: mpsc::Sender<StatusResponse>,
    /// The receiving end, until a client subscribes.
    unclaimed: Mutex<Option<mpsc::Receiver<StatusResponse>>>,
}

fn now() -> Option<Timestamp> {
    Some(timestamp(SystemTime::now()))
}

impl Reporter {
    pub(super) fn new(solve_id: &str) -> Self {
        let (sender, receiver) = mpsc::channel(BACKLOG);
        let next_id = AtomicU32::new(0);
        let unclaimed = Mutex::new(Some(receiver));
        Self(Arc::new(Channel { solve_id: solve_id.to_owned(), next_id, sender, unclaimed }))
    }

    pub(super) fn subscribe(&self) -> Result<mpsc::Receiver<StatusResponse>, Status> {
        let receiver = self.0.unclaimed.lock().take();
        receiver.ok_or_else(|| Status::already_exists("the build's progress already has a reader"))
    }

    /// Sends a message. A slow reader delays the build, but a client need not read at all.
    async fn send(&self, message: StatusResponse) {
        let has_reader = self.0.unclaimed.lock().is_none();
        if has_reader {
            let _ = self.0.sender.send(message).await;
        } else {
            let _ = self.0.sender.try_send(message);
        }
    }

    fn unique_id(&self) -> String {
        format!("{} {}", self.0.solve_id, self.0.next_id.fetch_add(1, Ordering::Relaxed))
    }

    /// Starts a step that is not part of a native build.
    pub(super) async fn start(&self, name: String) -> Step {
        let digest = digest(self.unique_id().as_bytes());
        let vertex = Vertex { digest, name, started: now(), ..Vertex::default() };
        let step = Step { reporter: self.clone(), vertex };
        step.send(step.vertex.clone()).await;
        step
    }

    pub(super) fn native_steps(&self) -> NativeSteps {
        NativeSteps { reporter: self.clone(), id: self.unique_id(), transfers: BTreeMap::new() }
    }
}

pub(super) struct Step {
    reporter: Reporter,
    vertex: Vertex,
}

impl Step {
    async fn send(&self, vertex: Vertex) {
        self.reporter.send(StatusResponse { vertexes: vec![vertex], ..Default::default() }).await;
    }

    pub(super) async fn finish(&self) {
        self.send(Vertex { completed: now(), ..self.vertex.clone() }).await;
    }

    /// Marks the step as failed if `result` is an error.
    pub(super) async fn check<T>(&self, result: Result<T, Status>) -> Result<T, Status> {
        let Err(status) = result else { return result };
        let error = status.message().to_owned();
        self.send(Vertex { completed: now(), error, ..self.vertex.clone() }).await;
        Err(status)
    }

    pub(super) async fn warn(&self, short: String) {
        let warnings = vec![VertexWarning { vertex: self.vertex.digest.clone(), level: 1, short }];
        self.reporter.send(StatusResponse { warnings, ..Default::default() }).await;
    }

    /// Reports a completed activity.
    pub(super) async fn note(&self, text: String) {
        self.transfer(text, 0, 0, true).await;
    }

    pub(super) async fn transfer(&self, id: String, current: u64, total: u64, is_done: bool) {
        let completed = if is_done { now() } else { None };
        let statuses = vec![VertexStatus { id, completed, ..status(&self.vertex, current, total) }];
        self.reporter.send(StatusResponse { statuses, ..Default::default() }).await;
    }
}

fn status(vertex: &Vertex, current: u64, total: u64) -> VertexStatus {
    VertexStatus {
        id: "transferring".to_owned(),
        vertex: vertex.digest.clone(),
        current: current as i64,
        total: total as i64,
        timestamp: now(),
        started: vertex.started,
        completed: vertex.completed,
    }
}

/// Translates the progress of one native build.
pub(super) struct NativeSteps {
    reporter: Reporter,
    id: String,
    /// The current and total bytes of each step, which its last update may omit.
    transfers: BTreeMap<u32, (u64, u64)>,
}

impl NativeSteps {
    fn digest(&self, number: u32) -> String {
        digest(format!("{} {number}", self.id).as_bytes())
    }

    pub(super) async fn update(&mut self, step: BuildStep) {
        let state = step.state();
        let vertex = Vertex {
            digest: self.digest(step.number),
            name: step.name,
            cached: state == State::Cached,
            started: step.started_at,
            completed: step.ended_at,
            error: if state == State::Canceled { CANCELED.to_owned() } else { step.error },
        };
        if step.current_bytes > 0 {
            self.transfers.insert(step.number, (step.current_bytes, step.total_bytes));
        }
        let bytes = self.transfers.get(&step.number);
        let statuses =
            Vec::from_iter(bytes.map(|&(current, total)| status(&vertex, current, total)));
        let message = StatusResponse { vertexes: vec![vertex], statuses, ..Default::default() };
        self.reporter.send(message).await;
    }

    pub(super) async fn log(&self, log: BuildLog) {
        let vertex = self.digest(log.step);
        // Streams are numbered like file descriptors.
        let stream = if log.is_stderr { 2 } else { 1 };
        let logs = vec![VertexLog { vertex, timestamp: now(), stream, data: log.data }];
        self.reporter.send(StatusResponse { logs, ..Default::default() }).await;
    }
}
