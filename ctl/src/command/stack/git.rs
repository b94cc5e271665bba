//! Implements `ctl stack source`, `ctl stack sync` and `ctl stack deploy --git`. The leader fetches,
//! builds and deploys; these commands configure it and report its results.

mod answers;
mod configure;
mod follow;
mod forge;
mod host_keys;
mod original;
mod overview;
mod preview_settings;
mod progress;
mod review;
mod settings;
mod show;
mod variables;

use std::process::ExitCode;

use clap::{Args, Subcommand};
use shoal_proto::v1::git_sources_client::GitSourcesClient;
use shoal_proto::v1::{
    ConsequenceKind, GetGitSourceRequest, GetGitSourceResponse, GitSource, ListGitSourcesRequest,
    RemoveGitSourceRequest, SuspendGitSourceRequest, SyncGitSourceRequest,
};
use shoal_rpc::client::Transport;
use tonic::Status;

pub(super) use self::configure::{ProjectFiles, RolloutSettings, deploy};
pub(super) use self::original::DeploySource;
pub(crate) use self::overview::print_status;
pub(super) use self::overview::{Overview, Relations};
pub(super) use self::progress::ProgressArgs;
pub(super) use self::show::summary;
use super::choices::ConflictChoices;
use crate::cli::accept::AcceptFlag;
use crate::cli::report_format::ReportFormat;
use crate::cli::timeout::TimeoutFlag;
use crate::client::Client;
use crate::ui::consent::with_consent;
use crate::ui::listing::ListArgs;
use crate::ui::output;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List Git sources and previews with their state
    #[command(visible_alias = "list")]
    Ls(ListArgs),
    /// Show a source's settings, its latest sync, its previews, and any plan that waits for approval
    Inspect {
        /// Stack name
        stack: String,
        #[command(flatten)]
        format: ReportFormat,
    },
    /// Print the build log of the latest sync
    Logs {
        /// Stack name
        stack: String,
        /// Follow the log until the sync ends
        #[arg(short, long)]
        follow: bool,
    },
    /// Change a source's settings, variables, grants or previews, and deploy the change
    Update(Box<configure::Update>),
    /// Print the public SSH key that needs read access to the repository
    Key {
        /// Stack name
        stack: String,
    },
    /// Show the URL and the secret for a webhook from GitHub, GitLab or Gitea
    Webhook(show::Webhook),
    /// Deploy the commit that waits for approval, or for grants, variables and files
    Approve(review::Approve),
    /// Skip the commit that waits for approval
    Reject(review::WaitingCommit),
    /// Stop deploying new commits. The stack keeps running
    #[command(visible_alias = "pause")]
    Suspend {
        /// Stack name
        stack: String,
    },
    /// Deploy the newest commit and continue syncing, after a suspension or a rollback
    Resume(SyncArgs),
    /// Remove a source with its credentials, variables and secret files. The stack keeps running,
    /// unless it is a preview
    #[command(visible_alias = "remove")]
    Rm {
        /// Stack name
        stack: String,
        /// Do not prompt before deleting variables and secret files
        #[arg(short, long)]
        force: bool,
        #[command(flatten)]
        accept: AcceptFlag,
    },
}

#[derive(Debug, Args)]
#[command(after_help = progress::EXIT_CODES_HELP)]
pub(crate) struct SyncArgs {
    /// Stack name
    stack: String,
    #[command(flatten)]
    choices: ConflictChoices,
    #[command(flatten)]
    progress: ProgressArgs,
    #[command(flatten)]
    timeout: TimeoutFlag,
}

impl SyncArgs {
    pub(super) async fn run(self, client: &mut Client, resume: bool) -> anyhow::Result<ExitCode> {
        let choices = Some(self.choices.for_sync());
        let request = SyncGitSourceRequest { stack: self.stack.clone(), resume, choices };
        sources(client).sync_git_source(request).await?;
        self.timeout.limit(self.progress.wait(client, &self.stack)).await
    }
}

pub(super) async fn run(client: &mut Client, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Ls(args) => Overview::load(client).await?.print(&args)?,
        Command::Inspect { stack, format } => {
            let found = get(client, &stack).await?;
            match format.is_json() {
                true => output::document(&output::api(&found.source.unwrap_or_default()))?,
                false => show::inspect(found, &Overview::load(client).await?)?,
            }
        }
        Command::Logs { stack, follow } => progress::print_log(client, stack, follow).await?,
        Command::Update(args) => return args.run(client).await,
        Command::Key { stack } => {
            let key = get(client, &stack).await?.source.unwrap_or_default().deploy_key;
            anyhow::ensure!(
                !key.is_empty(),
                "stack {stack} has no deploy key: its URL does not use SSH"
            );
            output::line(key)?;
        }
        Command::Webhook(args) => args.run(client).await?,
        Command::Approve(args) => return args.run(client).await,
        Command::Reject(args) => args.reject(client).await?,
        Command::Suspend { stack } => {
            let request = SuspendGitSourceRequest { stack: stack.clone() };
            sources(client).suspend_git_source(request).await?;
            output::line(stack)?;
        }
        Command::Resume(args) => return args.run(client, true).await,
        Command::Rm { stack, force, accept } => {
            let mut consent = accept.with_force(force, &[ConsequenceKind::LostSource]);
            let request = RemoveGitSourceRequest { stack: stack.clone() };
            with_consent(client, &mut consent, async |client| {
                sources(client).remove_git_source(request.clone()).await
            })
            .await?;
            output::line(stack)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn sources(client: &Client) -> GitSourcesClient<Transport> {
    // A plan can exceed the default limit.
    GitSourcesClient::new(client.transport()).max_decoding_message_size(usize::MAX)
}

async fn get(client: &Client, stack: &str) -> Result<GetGitSourceResponse, Status> {
    let request = GetGitSourceRequest { stack: stack.to_owned() };
    Ok(sources(client).get_git_source(request).await?.into_inner())
}

/// Lists all sources.
async fn list(client: &Client) -> Result<Vec<GitSource>, Status> {
    Ok(sources(client).list_git_sources(ListGitSourcesRequest {}).await?.into_inner().sources)
}
