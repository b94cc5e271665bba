//! Approves or rejects the commit that waits for approval.

use std::process::ExitCode;

use anyhow::{Context, ensure};
use clap::Args;
use shoal_proto::v1::{GitSourceState, GitSync, ReviewGitSyncRequest, StackPlan};

use super::follow::{EXIT_CODES_HELP, FollowArgs};
use super::{get, show, sources};
use crate::client::Client;
use crate::command::stack::plan::print_plan;
use crate::ui::{confirm, output};

const MIN_COMMIT_PREFIX_LENGTH: usize = 7;

#[derive(Debug, Args)]
pub(crate) struct WaitingCommit {
    /// Stack name
    stack: String,
    /// Do not prompt, but fail unless this is the waiting commit
    #[arg(long, value_name = "ID", value_parser = commit_prefix)]
    commit: Option<String>,
}

#[derive(Debug, Args)]
#[command(after_help = EXIT_CODES_HELP)]
pub(crate) struct Approve {
    #[command(flatten)]
    waiting: WaitingCommit,
    /// Approve whichever commit is waiting, without a prompt
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    follow: FollowArgs,
}

fn commit_prefix(text: &str) -> anyhow::Result<String> {
    ensure!(
        text.len() >= MIN_COMMIT_PREFIX_LENGTH,
        "expected at least {MIN_COMMIT_PREFIX_LENGTH} characters of a commit ID"
    );
    Ok(text.to_ascii_lowercase())
}

impl WaitingCommit {
    async fn load(&self, client: &Client) -> anyhow::Result<(GitSync, Option<StackPlan>)> {
        let stack = &self.stack;
        let found = get(client, &self.stack).await?;
        let source = found.source.unwrap_or_default();
        let state = source.state().label();
        let sync = source.sync.filter(|sync| sync.state() == GitSourceState::AwaitingApproval);
        let sync = sync
            .with_context(|| format!("no commit of {stack} waits for approval (state: {state})"))?;
        let id = sync.commit_id();
        let expected = self.commit.as_deref().unwrap_or_default();
        ensure!(
            id.starts_with(expected),
            "the waiting commit is {id}, not {expected}; review it with \"ctl stack source inspect {stack}\""
        );
        Ok((sync, found.plan))
    }

    async fn review(&self, client: &Client, sync: &GitSync, approve: bool) -> anyhow::Result<()> {
        let request =
            ReviewGitSyncRequest { stack: self.stack.clone(), sync: sync.number, approve };
        sources(client).review_git_sync(request).await?;
        let verb = if approve { "Approved" } else { "Rejected" };
        output::line(format!("{verb} commit {}", show::commit(sync.commit.as_ref())))
    }

    pub(super) async fn reject(self, client: &Client) -> anyhow::Result<()> {
        let (sync, _) = self.load(client).await?;
        self.review(client, &sync, false).await
    }
}

impl Approve {
    pub(super) async fn run(self, client: &mut Client) -> anyhow::Result<ExitCode> {
        let (sync, plan) = self.waiting.load(client).await?;
        print(&sync, plan.as_ref())?;
        let action = format!("deploy commit {}", show::commit(sync.commit.as_ref()));
        confirm::accept(&action, self.force || self.waiting.commit.is_some())?;
        self.waiting.review(client, &sync, true).await?;
        self.follow.wait(client, &self.waiting.stack).await
    }
}

/// Prints the plan of a waiting commit, and the consequences that need approval.
pub(super) fn print(sync: &GitSync, plan: Option<&StackPlan>) -> anyhow::Result<()> {
    if let Some(plan) = plan {
        print_plan(
            plan,
            "Environment values are hidden, because they may contain stored variables.",
        )?;
    }
    if !sync.consequences.is_empty() {
        output::line("This commit needs approval because it:")?;
    }
    sync.consequences.iter().try_for_each(|consequence| output::line(format!("  {consequence}")))
}
