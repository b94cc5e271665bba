//! Builds and deploys a commit of a Git source (docs/internals/git-sources.md).
//!
//! The repository is untrusted. Its paths only select among the entries of one archive, and it has
//! the same limits and the same trial parse as an [`upload`](crate::upload).
//!
//! A sync loads the project, asks the leader whether it may continue, builds the images, and only then
//! writes files and submits the stack.

mod additions;
mod branch;
mod build_log;
mod build_node;
mod build_parts;
mod builds;
mod context;
mod copied_paths;
mod draft;
mod fetcher;
mod findings;
mod image_grants;
mod inputs;
mod layout;
mod preview;
mod promotion;
mod source;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests;
mod tree;
mod variables;

use std::os::fd::OwnedFd;
use std::sync::Arc;

use shoal_compose::Stack;
use shoal_proto::api::git_source::BuildNode;
use shoal_proto::v1::{ComposeProject, FileChoices, GitCommit, StackSource};
use shoal_rpc::client::Client;
use tokio::sync::{oneshot, watch};
use tonic::{Code, Status};

pub use self::additions::Additions;
use self::draft::{Draft, Parser};
use self::fetcher::Completer;
pub use self::fetcher::Fetcher;
use self::preview::Preview;
pub use self::promotion::Promotion;
pub(crate) use self::source::Checkout;
use self::tree::{Observer, ROOT};
use crate::pin_images::always_pulled_digests;
use crate::upload::{PARSER_STACK_BYTES, deploy_options, trial};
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
    /// Appends submodules and LFS files to `archive`.
    pub fetcher: Box<dyn Fetcher>,
    /// The source's fetch limit in bytes, with which the limits on reading `archive` grow.
    pub fetch_limit: u64,
    /// The node that builds the images.
    pub build_node: BuildNode,
    /// The images to take instead of building any, if the source follows another stack.
    pub promotion: Option<Promotion>,
    /// The directory within the repository to which the paths in `project` are relative.
    pub directory: String,
    /// The source's settings. Its `files` are secret files, which are added to the commit's files.
    pub project: ComposeProject,
    /// The source's additions to the project.
    pub additions: Additions,
    /// Decisions about mounted files that a task has changed.
    pub choices: FileChoices,
    /// Whether every change waits for approval, so that the commit must have no effect before it.
    pub requires_approval: bool,
    /// The memory limit for parsing the commit.
    pub parser_limit: trial::ParserLimit,
    /// The hash of the stack's inputs. A commit that has the same is not deployed.
    pub deployed_inputs: Option<String>,
    /// Receives the hash of the commit's inputs.
    pub report_inputs: Box<dyn FnOnce(String) + Send>,
    /// Receives the host names of the commit's routes, once the leader has accepted it.
    pub report_hosts: Box<dyn FnOnce(Vec<String>) + Send>,
    /// Whether a temporary error leads to another attempt. The last attempt leaves an image that the
    /// leader cannot resolve to the nodes, which may have it or reach its registry.
    pub can_retry: bool,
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
        use Code::{Aborted, Cancelled, DeadlineExceeded, ResourceExhausted, Unavailable};
        let (message, is_transient) = match &error {
            DeployError::Rpc(status) => (
                status.message().to_owned(),
                matches!(
                    status.code(),
                    Aborted | Cancelled | DeadlineExceeded | ResourceExhausted | Unavailable
                ),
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
        fetcher,
        fetch_limit,
        build_node,
        promotion,
        directory,
        project,
        additions,
        choices,
        requires_approval,
        parser_limit,
        deployed_inputs,
        report_inputs,
        report_hosts,
        can_retry,
        log,
    } = request;
    let note = |text: String| shorten_paths(ROOT, &text).lines().for_each(&*log);

    let directory = absolute(ROOT, directory.trim_start_matches('/'));
    let settings = StackSource { directory, project: Some(project), ..StackSource::default() };

    let observer = Observer::new(&name, caller, fetch_limit);
    let parser =
        Parser { stack: &name, additions: &additions, archive, limit: &parser_limit, observer };
    let mut completer = Completer::new(&name, fetcher, Arc::clone(&log));
    let promotion = promotion.map(Arc::new);
    let mut draft = load(&parser, &mut completer, &settings, promotion.as_ref()).await?;

    if let Some((checkout, stack)) = draft.complete_project() {
        let state = DeployState::fetch(client.clone(), name.clone()).await?;
        let images = match &checkout.promotion {
            Some(promotion) => promotion.digests(),
            None => always_pulled_digests(&client, stack, &state, !requires_approval).await,
        };
        if let Some(hash) = inputs::hash(checkout, stack, &images) {
            let is_unchanged = deployed_inputs.as_ref() == Some(&hash);
            report_inputs(hash);
            if is_unchanged {
                note("The commit changes none of the stack's inputs".to_owned());
                return Ok(());
            }
        }
        for warning in crate::new_warnings(&client, stack).await {
            note(format!("warning: {warning}"));
        }

        if builds::lacks_files(&mut client, checkout, stack).await {
            parser.observer.require_contexts();
            draft = load(&parser, &mut completer, &settings, promotion.as_ref()).await?;
        }
    }
    drop(completer);

    let mut preview = Preview {
        client: client.clone(),
        stack: &name,
        sync: (sync, commit),
        choices: &choices,
        requires_approval,
    };
    let (mut checkout, mut stack) = preview.admit(draft).await?;
    if can_retry {
        preview.require_images(&checkout, &stack).await?;
    }

    if !stack.builds.is_empty() {
        builds::run(&mut client, &mut checkout, &mut stack, &build_node, &log).await?;
    }

    let state = DeployState::fetch(client.clone(), name.clone()).await?;
    let options = sync_options(&choices, &stack, &state)?;
    let events = |event: Event| note(event.to_string());
    let deployed =
        crate::deploy(&mut client, &checkout, &mut stack, &state, options, &events).await?;

    let services = stack.spec.services.iter().flat_map(|service| &service.spec);
    report_hosts(services.flat_map(|spec| &spec.routes).map(|route| route.host.clone()).collect());
    deployed.warnings.iter().for_each(|warning| note(format!("warning: {warning}")));
    deployed.notes.into_iter().for_each(note);
    Ok(())
}

/// Loads the project that `settings` selects, after fetching what it uses.
async fn load(
    parser: &Parser<'_>,
    completer: &mut Completer,
    settings: &StackSource,
    promotion: Option<&Arc<Promotion>>,
) -> Result<Draft, DeployError> {
    let parse = async |settings: StackSource| completer.parse(parser, settings).await;
    let mut draft = draft::load(settings.clone(), parse).await?;
    if let Some(((checkout, stack), promotion)) = draft.project.as_mut().zip(promotion) {
        promotion.drop_pulled_builds(stack);
        checkout.promotion = Some(Arc::clone(promotion));
    }
    Ok(draft)
}

/// Returns the options of a sync. The leader sets those that can remove or replace anything.
fn sync_options(
    choices: &FileChoices,
    stack: &Stack,
    state: &DeployState,
) -> Result<DeployOptions, Status> {
    let defaults = deploy_options(None, stack, state)?;
    Ok(DeployOptions { files: choices.clone(), is_upload: false, ..defaults })
}
