//! Runs build jobs concurrently, in dependency order.

use std::num::NonZeroUsize;

use shoal_proto::v1::BuildDone;
use shoal_proto::v1::build_progress::Progress;
use tokio::sync::mpsc;
use tokio::task::{JoinError, JoinSet};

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
/// `start` sends one job and its contexts to the agent. Dropping the returned future cancels all
/// builds.
///
/// # Errors
/// Fails on a dependency cycle, or as soon as one build fails, which cancels the other builds.
pub async fn run<C, E, F>(
    jobs: &[Job<C>],
    limit: NonZeroUsize,
    mut start: impl FnMut(usize, Job<C>, ProgressSender) -> F,
    mut on_progress: impl FnMut(usize, Progress),
) -> Result<Vec<BuildDone>, BuildError<E>>
where
    C: BuildContext,
    E: Send + 'static,
    F: Future<Output = Result<BuildDone, E>> + Send + 'static,
{
    let (sender, mut updates) = mpsc::channel(CHANNEL_CAPACITY);
    let mut running = JoinSet::new();
    let mut results: Vec<Option<BuildDone>> = vec![None; jobs.len()];
    let mut waiting: Vec<usize> = (0..jobs.len()).collect();

    loop {
        let free = limit.get().saturating_sub(running.len());
        let ready = waiting.extract_if(.., |index| is_ready(&jobs[*index], &results));
        for index in ready.take(free) {
            let build = start(index, with_images(&jobs[index], jobs, &results), sender.clone());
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
                (job, Ok(done)) => results[job] = Some(done),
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

/// Returns a copy of `job` with its dependencies resolved to the built images.
fn with_images<C: BuildContext>(
    job: &Job<C>,
    jobs: &[Job<C>],
    built: &[Option<BuildDone>],
) -> Job<C> {
    let mut job = job.clone();
    for (context, other) in std::mem::take(&mut job.needs) {
        let tag = jobs[other].spec.tags.first().map(String::as_str).unwrap_or_default();
        let digest = built[other].as_ref().map(|done| done.digest.as_str()).unwrap_or_default();
        job.contexts.insert(context, C::image(format!("{tag}@{digest}")));
    }
    job
}
