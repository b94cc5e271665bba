//! Implements `ctl stack history` and `ctl stack rollback`.

mod revisions;

use std::process::ExitCode;

use anyhow::{Context, ensure};
use clap::{Args, value_parser};
use shoal_proto::v1::{GetStackRevisionRequest, ListStackRevisionsRequest, RollbackStackRequest};

use super::plan::{REVEAL_HINT, print_diff, print_plan};
use super::rollout::WaitArgs;
use crate::cli::accept::AcceptFlag;
use crate::cli::secret_choice::RollbackSecrets;
use crate::client::Client;
use crate::ui::listing::{Format, ListArgs};
use crate::ui::output;

/// List a stack's revisions, or show the changes or the source of one.
///
/// The table also lists the changes made by hand, such as scaling, with "-" as their revision.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  ctl stack history shop\n  ctl stack history shop --revision 3\n  ctl stack history shop --source"
)]
pub(crate) struct History {
    #[command(flatten)]
    stack: super::files::StackName,
    /// Show the changes that this revision made
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..), conflicts_with = "quiet")]
    revision: Option<u64>,
    /// Print the compose files of the latest revision, or of --revision
    #[arg(long, conflicts_with_all = ["format", "quiet"])]
    source: bool,
    /// Show environment values in the changes
    #[arg(long, requires = "revision")]
    reveal: bool,
    #[command(flatten)]
    list: ListArgs,
}

impl History {
    pub(super) async fn run(self, client: &mut Client) -> anyhow::Result<ExitCode> {
        if self.source || self.revision.is_some() {
            return self.show(client).await.map(|()| ExitCode::SUCCESS);
        }
        let request = ListStackRevisionsRequest { stack: self.stack.resolve()?, limit: 0 };
        let listed = client.stacks.list_stack_revisions(request).await?.into_inner();
        revisions::print(&self.list, listed)?;
        Ok(ExitCode::SUCCESS)
    }

    async fn show(self, client: &mut Client) -> anyhow::Result<()> {
        let is_json = matches!(self.list.listing.format, Format::Json | Format::Api);
        ensure!(
            is_json || matches!(self.list.listing.format, Format::Table),
            "--revision takes no template; use --format json"
        );

        let request = GetStackRevisionRequest {
            stack: self.stack.resolve()?,
            revision: self.revision.unwrap_or(0),
            compare_to: 0,
            reveal: self.reveal,
        };
        let mut found = client.stacks.get_stack_revision(request).await?.into_inner();

        if is_json {
            // The source can contain the values that the changes hide.
            found.project = None;
            return output::document(&output::api(&found));
        }
        if !self.source {
            revisions::heading(&found).iter().try_for_each(output::line)?;
            output::line("")?;
            revisions::shorten_digests(&mut found.changes);
            print_diff(&found.changes, REVEAL_HINT)?;
            return output::line(match found.compared_to {
                0 => "Compared with an empty stack.".to_owned(),
                number => format!("Compared with revision {number}."),
            });
        }

        let is_stored = found.revision.is_some_and(|revision| revision.has_source);
        ensure!(
            found.project.is_some() || !is_stored,
            "permission denied: --source needs the deployer role for this stack"
        );
        let project = found.project.context("no compose source is stored for this revision")?;
        for file in project.files.iter().filter(|file| project.compose_files.contains(&file.path)) {
            if project.compose_files.len() > 1 {
                output::line(format!("--- # {}", file.path))?;
            }
            output::lines(&String::from_utf8_lossy(&file.content))?;
        }
        Ok(())
    }
}

/// Deploy an earlier revision of a stack and wait for it to converge.
///
/// Services are updated in dependency order, and those that the revision does not have are removed.
/// If a secret would change, the command asks first. Backup policies and the data in volumes stay as
/// they are.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  ctl stack rollback shop\n  ctl stack rollback shop --to 3 --dry-run\n  ctl stack rollback shop --skip-jobs --keep-secrets"
)]
pub(crate) struct Rollback {
    /// Stack name
    stack: String,
    /// Revision to restore [default: the previous revision, or the target of an unfinished rollback]
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..))]
    to: Option<u64>,
    /// Show what would change, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Show environment values in the changes
    #[arg(long, requires = "dry_run")]
    reveal: bool,
    /// Do not run jobs and one-shot dependencies, such as migrations, again
    #[arg(long)]
    skip_jobs: bool,
    #[command(flatten)]
    secrets: RollbackSecrets,
    #[command(flatten)]
    accept: AcceptFlag,
    #[command(flatten)]
    wait: WaitArgs,
}

impl Rollback {
    pub(super) async fn run(self, client: &mut Client) -> anyhow::Result<ExitCode> {
        let request = RollbackStackRequest {
            stack: self.stack,
            revision: self.to.unwrap_or(0),
            dry_run: self.dry_run,
            reveal: self.reveal,
            skip_jobs: self.skip_jobs,
            secrets: self.secrets.choice().into(),
            ..RollbackStackRequest::default()
        };
        let consent = self.accept.consent();
        if !self.dry_run {
            return self.wait.roll_back(client, request, consent).await;
        }

        let planned = client.accepting(consent).stacks.rollback_stack(request).await?.into_inner();
        print_plan(&planned.plan.unwrap_or_default(), REVEAL_HINT)?;
        Ok(ExitCode::SUCCESS)
    }
}
