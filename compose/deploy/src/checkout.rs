//! Builds and deploys a commit of a Git source (decision 0128).
//!
//! The repository is untrusted. Its paths only select among the entries of one archive, and it has
//! the same limits and the same trial parse as an [`upload`](crate::upload).

mod build_log;
mod builds;
mod context;
mod source;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests;
mod tree;

use std::os::fd::OwnedFd;
use std::sync::Arc;

use shoal_proto::v1::{ComposeProject, FileChoices, GitCommit, StackSource};
use shoal_rpc::client::Client;
use tokio::sync::{oneshot, watch};
use tonic::{Code, Status};

pub(crate) use self::source::Checkout;
use self::tree::ROOT;
use crate::upload::{PARSER, PARSER_STACK_BYTES, deploy_options, trial};
use crate::{DeployError, DeployOptions, DeployState, Event, absolute, shorten_paths};

/// Receives one line of progress, warnings or build output.
pub type LogSink = Arc<dyn Fn(&str) + Send + Sync>;

/// A fetched commit, and how to deploy it.
pub struct CommitDeploy {
    /// Stack name.
    pub stack: String,
    /// The number of the sync, by which the leader decides whether it still wants the commit.
    pub sync: u64,
    /// The commit, which the revision records.
    pub commit: GitCommit,
    /// A file with the output of `git archive`.
    pub archive: OwnedFd,
    /// The directory within the repository to which the paths in `project` are relative.
    pub directory: String,
    /// The source's settings. Its `files` are secret files, which are added to the commit's files.
    pub project: ComposeProject,
    /// Decisions about mounted files that a task has changed.
    pub choices: FileChoices,
    /// The memory limit for parsing the commit.
    pub parser_limit: trial::ParserLimit,
    /// The sync's log.
    pub log: LogSink,
}

/// Why a commit was not submitted.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct CommitError {
    /// The cause, with paths relative to the repository.
    pub message: String,
    /// Whether another attempt may succeed.
    pub is_transient: bool,
}

impl From<DeployError> for CommitError {
    fn from(error: DeployError) -> Self {
        use Code::{Aborted, Cancelled, DeadlineExceeded, Unavailable};
        let (message, is_transient) = match &error {
            DeployError::Rpc(status) => (
                status.message().to_owned(),
                matches!(status.code(), Aborted | Cancelled | DeadlineExceeded | Unavailable),
            ),
            other => (other.to_string(), matches!(other, DeployError::Seed { .. })),
        };
        Self { message: shorten_paths(ROOT, &message), is_transient }
    }
}

/// Builds the commit's images and submits its stack with the permissions of `client`. Does not wait
/// for the rollout. Dropping the future cancels the work.
///
/// # Errors
/// Fails if the project is invalid or exceeds a limit, a build fails or the leader refuses the stack.
pub async fn deploy(client: Client, request: CommitDeploy) -> Result<(), CommitError> {
    let runtime = tokio::runtime::Handle::current();
    let (sender, result) = oneshot::channel();
    // Dropping this future drops `_waiting`, which wakes `caller` and cancels the work.
    let (_waiting, mut caller) = watch::channel(());
    let work = async move || {
        let submitted = submit(client, request, caller.clone());
        tokio::select! {
            biased;
            _ = caller.changed() => {}
            submitted = submitted => drop(sender.send(submitted)),
        }
    };

    // Parsing and hashing block, which must not delay the manager's other work.
    let thread = std::thread::Builder::new().name("git-sync".to_owned());
    let failed = |message| CommitError { message, is_transient: true };
    let started = thread.stack_size(PARSER_STACK_BYTES).spawn(move || runtime.block_on(work()));
    started.map_err(|error| failed(format!("cannot start a thread: {error}")))?;
    Ok(result.await.map_err(|_| failed("the sync was interrupted".to_owned()))??)
}

async fn submit(
    mut client: Client,
    request: CommitDeploy,
    caller: watch::Receiver<()>,
) -> Result<(), DeployError> {
    let CommitDeploy {
        stack: name,
        sync,
        commit,
        archive,
        directory,
        project,
        choices,
        parser_limit,
        log,
    } = request;
    let note = |text: String| shorten_paths(ROOT, &text).lines().for_each(&*log);

    let directory = absolute(ROOT, directory.trim_start_matches('/'));
    let settings = StackSource { directory, project: Some(project), ..StackSource::default() };

    // A process with limits parses the commit first, so that it cannot exhaust this one's memory.
    let permit = PARSER.acquire().await;
    let copy = archive.try_clone().map_err(|error| Status::unavailable(error.to_string()))?;
    trial::check(&name, &settings, Some(copy), &parser_limit)?;
    let (mut checkout, mut stack) = Checkout::parse(&name, settings, archive, Some(caller))?;
    drop(permit);
    checkout.sync = (sync, commit);

    stack.warnings.iter().for_each(|warning| note(format!("warning: {warning}")));
    checkout.check_mounts(&stack)?;
    crate::read_files(&checkout, &mut stack)?;

    if !stack.builds.is_empty() {
        builds::run(&mut client, &mut checkout, &mut stack, &log).await?;
    }

    let state = DeployState::fetch(client.clone(), name).await?;
    // The leader sets the options that can remove or replace anything.
    let options =
        DeployOptions { files: choices, is_upload: false, ..deploy_options(None, &state) };
    let events = |event: Event| note(event.to_string());
    let deployed =
        crate::deploy(&mut client, &checkout, &mut stack, &state, options, &events).await?;

    deployed.warnings.iter().for_each(|warning| note(format!("warning: {warning}")));
    deployed.notes.into_iter().for_each(note);
    Ok(())
}
