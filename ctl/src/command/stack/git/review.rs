//! Approves or rejects the commit that waits for approval.

use std::io::IsTerminal;
use std::process::ExitCode;

use anyhow::{Context, ensure};
use clap::Args;
use shoal_proto::v1::{GitSource, GitSourceState, GitSync, ReviewGitSyncRequest, StackPlan};

use super::progress::{EXIT_CODES_HELP, ProgressArgs};
use super::{answers, get, show, sources};
use crate::cli::timeout::TimeoutFlag;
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
    /// Add the grants that the commit needs to the source, except for the Docker socket; needs the
    /// full ID in --commit. A deployer can add only the domain= grants that it holds
    #[arg(long, requires = "commit")]
    accept_grants: bool,
    /// Add this grant to the source, such as docker-socket
    #[arg(long, value_name = "GRANT")]
    grant: Vec<String>,
    /// Let new grants apply to whatever deployers have left in the stack and its source
    #[arg(long)]
    trust_edits: bool,
    #[command(flatten)]
    progress: ProgressArgs,
    #[command(flatten)]
    timeout: TimeoutFlag,
}

fn commit_prefix(text: &str) -> anyhow::Result<String> {
    ensure!(
        text.len() >= MIN_COMMIT_PREFIX_LENGTH,
        "expected at least {MIN_COMMIT_PREFIX_LENGTH} characters of a commit ID"
    );
    Ok(text.to_ascii_lowercase())
}

impl WaitingCommit {
    async fn load(
        &self,
        client: &Client,
    ) -> anyhow::Result<(GitSource, GitSync, Option<StackPlan>)> {
        let stack = &self.stack;
        let found = get(client, &self.stack).await?;
        let source = found.source.unwrap_or_default();
        let state = source.state().label();
        let sync =
            source.sync.clone().filter(|sync| sync.state() == GitSourceState::AwaitingApproval);
        let sync = sync
            .with_context(|| format!("no commit of {stack} waits for approval (state: {state})"))?;
        let id = sync.commit_id();
        let expected = self.commit.as_deref().unwrap_or_default();
        ensure!(
            id.starts_with(expected),
            "the waiting commit is {id}, not {expected}; review it with \"ctl stack source inspect {stack}\""
        );
        Ok((source, sync, found.plan))
    }

    async fn review(
        &self,
        client: &Client,
        sync: &GitSync,
        decision: ReviewGitSyncRequest,
    ) -> anyhow::Result<()> {
        let verb = if decision.approve { "Approved" } else { "Rejected" };
        let request =
            ReviewGitSyncRequest { stack: self.stack.clone(), sync: sync.number, ..decision };
        sources(client).review_git_sync(request).await?;
        output::line(format!("{verb} commit {}", show::commit(sync.commit.as_ref())))
    }

    pub(super) async fn reject(self, client: &Client) -> anyhow::Result<()> {
        let (_, sync, _) = self.load(client).await?;
        self.review(client, &sync, ReviewGitSyncRequest::default()).await
    }
}

impl Approve {
    pub(super) async fn run(self, client: &mut Client) -> anyhow::Result<ExitCode> {
        let (source, sync, plan) = self.waiting.load(client).await?;
        // Anyone who can push can make two commits whose short IDs are equal.
        let is_exact = self.waiting.commit.as_deref() == Some(sync.commit_id());
        ensure!(
            is_exact || !self.accept_grants,
            "--accept-grants needs the full commit ID, because another commit can have the same \
             prefix; review the waiting commit with \"ctl stack source inspect {}\"",
            self.waiting.stack
        );

        let decision = ReviewGitSyncRequest {
            approve: true,
            accept_grants: self.accept_grants,
            add_grants: self.grant,
            trust_edits: self.trust_edits,
            ..ReviewGitSyncRequest::default()
        };

        let is_confirmed = self.force || self.waiting.commit.is_some();
        if sync.missing.is_some() && !is_confirmed {
            ensure!(answers::can_ask(), "{}", show::explain(&source));
            answers::ask(client, &source, decision).await?;
        } else {
            print(&sync, plan.as_ref())?;
            confirm::list("It needs", sync.missing.iter().flat_map(|missing| missing.lines()));
            if !is_confirmed {
                confirm_deploy(&sync)?;
            }
            self.waiting.review(client, &sync, decision).await?;
        }
        self.timeout.limit(self.progress.wait(client, &self.waiting.stack)).await
    }
}

/// Asks whether to deploy the commit of `sync`, unless `--yes` may answer.
fn confirm_deploy(sync: &GitSync) -> anyhow::Result<()> {
    if confirm::has_yes_flag() && sync.consequences.is_empty() {
        return Ok(());
    }
    ensure!(std::io::stdin().is_terminal(), unconfirmed(sync));
    confirm::accept_risk(&format!("deploy commit {}", show::commit(sync.commit.as_ref())), false)
}

/// Names the options that approve `sync` without a terminal.
fn unconfirmed(sync: &GitSync) -> String {
    let (commit, id) = (show::commit(sync.commit.as_ref()), sync.commit_id());
    let advice = if sync.consequences.is_empty() {
        format!("use --yes or --commit {id}")
    } else {
        format!("--yes accepts no consequence, so use --commit {id}")
    };
    format!(
        "cannot deploy commit {commit} without confirmation; {advice}, or run the command on a \
         terminal"
    )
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

#[cfg(test)]
mod tests {
    use shoal_proto::v1::GitCommit;

    use super::*;

    #[test]
    fn refusal_offers_yes_only_for_a_commit_without_consequences() {
        for (consequences, advice) in [
            (vec![], "; use --yes or --commit 0123456789,"),
            (vec!["removes a mirror".to_owned()], "no consequence, so use --commit 0123456789,"),
        ] {
            let commit = Some(GitCommit { id: "0123456789".to_owned(), ..GitCommit::default() });
            let message = unconfirmed(&GitSync { commit, consequences, ..GitSync::default() });
            assert!(message.contains(advice), "{message}");
        }
    }
}
