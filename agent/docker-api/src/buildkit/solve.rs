//! Joins the calls that belong to one solve, which a client sends concurrently and in any order.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use shoal_lock::Mutex;
use shoal_spawn::sync::Modify as _;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::frontend::Options;
use super::job::Job;
use super::llb::{RemoteSource, raw_llb};
use super::messages::control::{SolveRequest, SolveResponse};
use super::messages::gateway::ReturnRequest;
use super::messages::status::StatusResponse;
use super::progress::Reporter;
use super::{BuildKit, check};

/// Maximum number of unfinished solves per connection. Bake starts one for each target.
pub(super) const MAX_SOLVES: usize = 512;
const MAX_RESULTS_PER_SOLVE: usize = 16;
const MAX_ID_BYTES: usize = 256;
/// How long a gateway call waits for its `Control.Solve`.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The solves of one connection.
pub(super) struct Solves {
    pub(super) buildkit: BuildKit,
    by_id: Mutex<BTreeMap<String, Arc<Solve>>>,
}

/// The object that a gateway reference names.
#[derive(Clone)]
pub(super) enum Referent {
    Job(Arc<Job>),
    Remote(RemoteSource),
}

pub(super) struct Solve {
    id: String,
    pub(super) reporter: Reporter,
    state: watch::Sender<State>,
    finished: CancellationToken,
}

#[derive(Default)]
struct State {
    request: Option<Arc<SolveRequest>>,
    results: Vec<Referent>,
    returned: Option<ReturnRequest>,
}

/// Ends a solve and frees its state when `Control.Solve` returns or is canceled.
struct FinishGuard<'a>(&'a Solve);

impl Drop for FinishGuard<'_> {
    fn drop(&mut self) {
        self.0.finished.cancel();
        self.0.state.send_replace(State::default());
    }
}

impl Solves {
    pub(super) fn new(buildkit: BuildKit) -> Self {
        Self { buildkit, by_id: Mutex::default() }
    }

    /// Returns the solve `id`, which the first call creates.
    pub(super) fn get(&self, id: &str) -> Result<Arc<Solve>, Status> {
        if !(1..=MAX_ID_BYTES).contains(&id.len()) {
            return Err(Status::invalid_argument("the build ID is missing or too long"));
        }
        let mut solves = self.by_id.lock();
        if let Some(solve) = solves.get(id) {
            return Ok(Arc::clone(solve));
        }
        // Finished solves stay while there is room, because `Status` can arrive late.
        if solves.len() >= MAX_SOLVES {
            solves.retain(|_, solve| !solve.finished.is_cancelled());
        }
        if solves.len() >= MAX_SOLVES {
            let message = format!("a client can build at most {MAX_SOLVES} targets at once");
            return Err(Status::resource_exhausted(message));
        }
        let (state, finished) = Default::default();
        let solve = Solve { id: id.to_owned(), reporter: Reporter::new(id), state, finished };
        Ok(Arc::clone(solves.entry(id.to_owned()).or_insert(Arc::new(solve))))
    }

    /// Looks up a reference that [`Solve::add`] has returned.
    pub(super) fn resolve(&self, reference: &str) -> Result<Referent, Status> {
        let find = || {
            let (id, index) = reference.rsplit_once('/')?;
            let index: usize = index.parse().ok()?;
            self.by_id.lock().get(id)?.state.borrow().results.get(index).cloned()
        };
        find().ok_or_else(|| Status::not_found("the build that this call refers to has ended"))
    }

    /// Serves `Control.Solve`. Without a frontend, the client defines the build through the gateway.
    pub(super) async fn solve(&self, request: SolveRequest) -> Result<SolveResponse, Status> {
        let solve = self.get(&request.id)?;
        let request = Arc::new(request);
        let _finish = solve.start(&request)?;
        if request.definition.as_ref().is_some_and(|definition| !definition.ops.is_empty()) {
            return Err(raw_llb());
        }
        let job = if request.frontend.is_empty() {
            let Some(reference) = solve.returned().await? else {
                return Ok(SolveResponse::default());
            };
            let Referent::Job(job) = self.resolve(&reference)? else { return Err(raw_llb()) };
            job
        } else {
            let options =
                Options::parse(&request.frontend, &request.frontend_attrs, &BTreeMap::new())?;
            Arc::new(Job::new(&self.buildkit, &request, options, &solve.reporter).await?)
        };
        let metadata = if job.spec.check { check::run(&job).await? } else { job.export().await? };
        Ok(SolveResponse { metadata })
    }
}

impl Solve {
    /// Stores the request of `Control.Solve`. Fails if this ID has been started before.
    fn start(&self, request: &Arc<SolveRequest>) -> Result<FinishGuard<'_>, Status> {
        let is_first = self.state.modify_if(|state| {
            let is_first = state.request.is_none() && !self.finished.is_cancelled();
            if is_first {
                state.request = Some(Arc::clone(request));
            }
            is_first
        });
        match is_first {
            true => Ok(FinishGuard(self)),
            false => Err(Status::already_exists(format!("build {} already exists", self.id))),
        }
    }

    /// Waits until `select` finds a value. Returns `None` if the solve ends first.
    async fn wait<T>(&self, select: fn(&State) -> Option<T>) -> Option<T> {
        let mut state = self.state.subscribe();
        while !self.finished.is_cancelled() {
            if let Some(value) = select(&state.borrow_and_update()) {
                return Some(value);
            }
            state.changed().await.ok()?;
        }
        None
    }

    /// Waits for the request of `Control.Solve`.
    pub(super) async fn request(&self) -> Result<Arc<SolveRequest>, Status> {
        let request = tokio::time::timeout(START_TIMEOUT, self.wait(|state| state.request.clone()));
        let request = request.await.ok().flatten();
        request.ok_or_else(|| Status::not_found(format!("build {} is not running", self.id)))
    }

    /// Stores a result until the solve ends, and returns a reference to it.
    pub(super) fn add(&self, result: Referent) -> Result<String, Status> {
        let mut reference = None;
        self.state.modify(|state| {
            if state.request.is_some() && state.results.len() < MAX_RESULTS_PER_SOLVE {
                reference = Some(format!("{}/{}", self.id, state.results.len()));
                state.results.push(result);
            }
        });
        reference.ok_or_else(|| Status::aborted("the build has ended or has too many results"))
    }

    pub(super) fn set_returned(&self, request: ReturnRequest) {
        self.state.modify(|state| state.returned = Some(request));
    }

    /// Waits for `Return`, and returns the reference to export, if any.
    async fn returned(&self) -> Result<Option<String>, Status> {
        let returned = self.wait(|state| state.returned.clone()).await.unwrap_or_default();
        if let Some(error) = returned.error {
            return Err(Status::unknown(error.message));
        }
        let reference = returned.result.and_then(|result| result.reference);
        Ok(reference.map(|reference| reference.id).filter(|id| !id.is_empty()))
    }

    /// Serves `Control.Status`.
    pub(super) fn status(&self) -> Result<BoxStream<'static, StatusResponse>, Status> {
        let mut updates = self.reporter.subscribe()?;
        let finished = self.finished.clone();
        let stream = async_stream::stream! {
            while let Some(Some(update)) = finished.run_until_cancelled(updates.recv()).await {
                yield update;
            }
            while let Ok(update) = updates.try_recv() {
                yield update;
            }
        };
        Ok(stream.boxed())
    }
}
