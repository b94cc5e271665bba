//! Runs build jobs concurrently, in dependency order.

use std::num::NonZeroUsize;
use std::time::UNIX_EPOCH;

use shoal_proto::v1::BuildDone;
use shoal_proto::v1::build_progress::Progress;
use tokio::sync::mpsc;
use tokio::task::{JoinError, JoinSet};

use super::stack_builds::has_current_builder;
use super::{BuildContext, Job};

/// Capacity of the progress event channel.
const CHANNEL_CAPACITY: usize = 256;

/// Sends a build's progress, tagged with the index of its job.
pub type ProgressSender = mpsc::Sender<(usize, Progress)>;

/// The reason why [`run`] stopped. `E` is the error type of a single build.
#[derive(Debug, thiserror::Error)]
pub enum BuildError<E> {
    /// A build failed.
    #[error("{error}")]
    Failed {
        /// The job's index.
        job: usize,
        /// The build's error.
        error: E,
    },
    /// Jobs depend on each other in a cycle.
    #[error("build dependency cycle detected: {}", .names.join(", "))]
    Cycle {
        /// The names of the jobs that could not start.
        names: Vec<String>,
    },
    /// A build's task panicked or was canceled.
    #[error(transparent)]
    Task(#[from] JoinError),
}

/// Runs each job after its dependencies, at most `limit` at a time, and returns the results in job
/// order.
///
/// `start` gets a job and its [twins](Job::twin), runs at most one build for them, and returns a
/// result for each. Dropping the returned future cancels all builds.
///
/// # Errors
/// Fails on a dependency cycle, or as soon as one build fails, which cancels the other builds.
pub async fn run<C, E, F>(
    jobs: &[Job<C>],
    limit: NonZeroUsize,
    mut start: impl FnMut(usize, Vec<Job<C>>, ProgressSender) -> F,
    mut on_progress: impl FnMut(usize, Progress),
) -> Result<Vec<BuildDone>, BuildError<E>>
where
    C: BuildContext,
    E: Send + 'static,
    F: Future<Output = Result<Vec<BuildDone>, E>> + Send + 'static,
{
    let (sender, mut updates) = mpsc::channel(CHANNEL_CAPACITY);
    let mut running = JoinSet::new();
    let mut results: Vec<Option<BuildDone>> = vec![None; jobs.len()];
    let mut waiting = Vec::from_iter((0..jobs.len()).filter(|index| jobs[*index].twin.is_none()));
    let batch = UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as u64;

    loop {
        let free = limit.get().saturating_sub(running.len());
        let ready = waiting.extract_if(.., |index| is_ready(&jobs[*index], &results));
        for index in ready.take(free) {
            let twins = with_twins(jobs, index).map(|twin| prepare(twin, jobs, &results, batch));
            let build = start(index, twins.collect(), sender.clone());
            running.spawn(async move { (index, build.await) });
        }
        if running.is_empty() {
            break;
        }

        tokio::select! {
            biased;
            // Deliver all of a build's progress before its result.
            Some((index, progress)) = updates.recv() => on_progress(index, progress),
            Some(finished) = running.join_next() => match finished? {
                (job, Ok(built)) => {
                    for (twin, done) in with_twins(jobs, job).zip(built) {
                        if twin != job {
                            on_progress(twin, Progress::Done(done.clone()));
                        }
                        results[twin] = Some(done);
                    }
                }
                (job, Err(error)) => return Err(BuildError::Failed { job, error }),
            },
        }
    }

    if !waiting.is_empty() {
        let names = waiting.iter().map(|index| jobs[*index].name.clone()).collect();
        return Err(BuildError::Cycle { names });
    }
    Ok(results.into_iter().flatten().collect())
}

fn is_ready<C>(job: &Job<C>, built: &[Option<BuildDone>]) -> bool {
    job.needs.values().all(|other| built.get(*other).is_some_and(Option::is_some))
}

/// Returns the index `first`, and then the indexes of its twins.
fn with_twins<C>(jobs: &[Job<C>], first: usize) -> impl Iterator<Item = usize> {
    (first..jobs.len()).filter(move |index| jobs[*index].twin.unwrap_or(*index) == first)
}

/// Returns a copy of the job `index` that belongs to `batch`, with its dependencies resolved to the
/// built images.
fn prepare<C: BuildContext>(
    index: usize,
    jobs: &[Job<C>],
    built: &[Option<BuildDone>],
    batch: u64,
) -> Job<C> {
    let mut job = jobs[index].clone();
    if has_current_builder(&job.spec) {
        job.spec.batch = batch;
    }
    for (context, other) in std::mem::take(&mut job.needs) {
        let tag = jobs[other].spec.tags.first().map(String::as_str).unwrap_or_default();
        let digest = built[other].as_ref().map(|done| done.digest.as_str()).unwrap_or_default();
        job.contexts.insert(context, C::image(format!("{tag}@{digest}")));
    }
    job
}
