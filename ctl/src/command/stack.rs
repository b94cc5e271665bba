//! Defines the `ctl stack` subcommands and implements `ls`.

mod approve;
mod build;
mod choices;
mod clone;
mod config;
mod deploy;
mod export;
mod exported;
mod files;
mod git;
mod history;
mod init;
mod plan;
mod project_source;
mod push;
mod remove;
mod restore;
mod rollout;
mod saved_tags;
mod source_id;
mod variables;
mod volumes;
mod writable_dirs;

use std::process::ExitCode;
use std::time::Duration;

use clap::Subcommand;
use shoal_docker::object;
use shoal_proto::v1::{
    GitSource, ListServicesRequest, ListStacksRequest, ListTasksRequest, LogsRequest,
    ReleaseReservationsRequest, RunState, StackSummary,
};
use tonic::{Code, Status};

use super::logs::{self, LogArgs};
use super::tasks::{self, TaskListing};
use super::usage::{self, UsageArgs};
use super::{ListArgs, service};
use crate::cli::suggest;
use crate::client::Client;
use crate::ui::listing::{Row, Table};
use crate::ui::natural_sort::natural_key;
use crate::ui::output;
pub(super) use files::{ComposeOrigin, Files, LoadedStack};
pub(super) use git::print_status as print_git_status;
pub(super) use project_source::report as deploy_error;
pub(super) use volumes::remove as remove_volume;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a project from a template and show its plan, or list the templates
    Init(init::Init),
    /// Deploy or update a stack from a compose file and wait for it to converge
    #[command(visible_alias = "up")]
    Deploy {
        #[command(flatten)]
        args: deploy::Deploy,
        #[command(flatten)]
        source: Box<git::DeploySource>,
        /// Show what would change, without changing anything (same as "ctl stack plan")
        #[arg(long, conflicts_with_all = ["git", "like", "follow"])]
        dry_run: bool,
        /// As in Compose; a deploy shows no layers of a pull anyway
        #[arg(long, hide = true)]
        quiet_pull: bool,
    },
    /// Deploy the newest commit of a stack's Git source now, even if it has failed before
    Sync(git::SyncArgs),
    /// Manage the Git sources that "ctl stack deploy --git" creates
    #[command(subcommand)]
    Source(git::Command),
    /// Show what a deploy would change, without changing anything
    Plan(plan::Plan),
    /// List a stack's revisions, or show the changes or the source of one
    History(history::History),
    /// Restore a stack's services, images, configs and secrets from an earlier revision
    Rollback(history::Rollback),
    /// End a stack's canaries, and update the remaining tasks
    Approve(approve::Approve),
    /// Return a stack's revision, images and data to a backup
    Restore(restore::Restore),
    /// Back up a stack's revision, images and volumes, and print the backup's ID
    Backup {
        /// Stack name
        #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
        stack: String,
        #[command(flatten)]
        args: super::backup::run::Run,
    },
    /// Stop one or more stacks, dependents first, keeping their replica counts, data and logs
    Stop(service::run_state::StopStacks),
    /// Start one or more stopped stacks in dependency order
    Start(service::run_state::Stacks),
    /// Stop one or more stacks and start them again. They are unavailable in between
    Restart(service::run_state::Stacks),
    /// Make an isolated copy of a stack and its data, from live data or from a backup
    Clone(clone::CloneArgs),
    /// Make a clone an ordinary stack, with backups and alerts
    Promote(clone::Promote),
    /// Write a stack's stored project to a directory
    Export(export::Export),
    /// Let other stacks take host names and ports that a stack no longer uses
    Release {
        /// Stack name
        stack: String,
        /// Host names or ports, as "ctl stack ls" shows them under RESERVED
        #[arg(required = true, value_name = "HOST|PORT")]
        names: Vec<String>,
    },
    /// Build service images without deploying
    Build(Box<build::Build>),
    /// Push built service images to their registries
    Push(push::Push),
    /// Print the merged and resolved compose file (works without an agent)
    Config(config::Config),
    /// List stacks with their state, and the changes that a deploy would undo
    #[command(visible_alias = "list")]
    Ls(ListArgs),
    /// List the current and past tasks in a stack
    #[command(after_help = tasks::STACK_PS_EXAMPLES)]
    Ps {
        #[command(flatten)]
        stack: files::StackName,
        #[command(flatten)]
        listing: TaskListing,
    },
    /// List a stack's services
    Services {
        #[command(flatten)]
        stack: files::StackName,
        #[command(flatten)]
        args: service::Ls,
    },
    /// Display the live resource usage of a stack's services, or their history
    #[command(after_help = "Examples:\n  ctl stack stats shop\n  ctl stack stats shop --since 7d")]
    Stats {
        /// Stack name [default: all services]
        stack: Option<String>,
        /// Draw requests, errors, latency, CPU, memory, OOM kills, deploys and alerts since a
        /// timestamp or a relative time, such as 7d (at most 30d)
        #[arg(long, value_name = "TIME", value_parser = usage::parse_range)]
        since: Option<Duration>,
        #[command(flatten)]
        args: UsageArgs,
    },
    /// Fetch the logs of all tasks in a stack
    Logs {
        #[command(flatten)]
        stack: files::StackName,
        #[command(flatten)]
        args: LogArgs,
    },
    /// Remove one or more stacks. Volumes are kept unless -v is set
    #[command(visible_aliases = ["remove", "down"])]
    Rm(remove::Remove),
}

impl Command {
    /// Loads the command's compose files, so that their errors are reported even without an agent.
    pub(super) fn load(&self) -> anyhow::Result<Option<LoadedStack>> {
        match self {
            Self::Deploy { source, .. } if source.option().is_some() => Ok(None),
            Self::Deploy { source, .. } if **source != git::DeploySource::default() => {
                anyhow::bail!(
                    "options such as --var and --grant need --git URL; to change an existing Git \
                     source, run \"ctl stack source update STACK\""
                )
            }
            Self::Deploy { args, .. } => args.load().map(Some),
            Self::Plan(args) => args.deploy.load().map(Some),
            Self::Build(args) => args.load().map(Some),
            Self::Push(args) => args.load().map(Some),
            _ => Ok(None),
        }
    }
}

pub(super) async fn run(
    client: &mut Client,
    command: Command,
    loaded: Option<LoadedStack>,
) -> anyhow::Result<ExitCode> {
    match command {
        Command::Deploy { args, dry_run: true, .. } => {
            plan::Plan::of(args).run(client, require_loaded(loaded)?).await
        }
        Command::Deploy { args, source, .. } if source.option().is_some() => {
            args.run_from_git(client, &source).await
        }
        Command::Deploy { args, .. } => deploy::run(client, &args, require_loaded(loaded)?).await,
        Command::Sync(args) => {
            let resume = false;
            args.run(client, resume).await
        }
        Command::Init(args) => args.run(client).await,
        Command::Source(command) => git::run(client, command).await,
        Command::Plan(args) => args.run(client, require_loaded(loaded)?).await,
        Command::History(args) => args.run(client).await,
        Command::Restore(args) => args.run(client).await,
        Command::Rollback(args) => args.run(client).await,
        Command::Approve(args) => args.run(client).await,
        Command::Backup { stack, args } => args.run(client, stack).await,
        Command::Stop(args) => args.run(client).await,
        Command::Start(args) => args.set(client, RunState::Started).await,
        Command::Restart(args) => args.set(client, RunState::Restarting).await,
        Command::Clone(args) => args.run(client).await,
        Command::Promote(args) => args.run(client).await,
        Command::Export(args) => args.run(client).await,
        Command::Release { stack, names } => {
            let request = ReleaseReservationsRequest { stack, names: names.clone() };
            client.stacks.release_reservations(request).await?;
            names.into_iter().try_for_each(output::line)?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Build(args) => args.run(client, &require_loaded(loaded)?).await,
        Command::Push(args) => args.run(client, &require_loaded(loaded)?).await,
        // Already handled before connecting to the agent.
        Command::Config(_) => Ok(ExitCode::SUCCESS),
        Command::Ls(list_args) => ls(client, &list_args).await,
        Command::Ps { stack, listing } => {
            let stack = stack.resolve()?;
            let request = ListTasksRequest { stack, ..ListTasksRequest::default() };
            tasks::list(client, vec![request], &listing).await
        }
        Command::Services { stack, args } => list_services(client, stack.resolve()?, &args).await,
        Command::Stats { stack, since: Some(range), args } => {
            args.show_history(client, stack.unwrap_or_default(), range).await
        }
        Command::Stats { stack, since: None, args } => {
            args.show_services(client, stack.unwrap_or_default()).await
        }
        Command::Logs { stack, args } => {
            let stack = stack.resolve()?;
            logs::show(client, LogsRequest { stack, ..LogsRequest::default() }, &args).await
        }
        Command::Rm(args) => args.run(client).await,
    }
}

fn require_loaded(loaded: Option<LoadedStack>) -> anyhow::Result<LoadedStack> {
    loaded.ok_or_else(|| anyhow::anyhow!("no compose file was loaded"))
}

async fn list_services(
    client: &mut Client,
    stack: String,
    args: &service::Ls,
) -> anyhow::Result<ExitCode> {
    let request = ListServicesRequest { stack: stack.clone(), ..Default::default() };
    match service::ls(client, request, args).await {
        Err(error) if is_missing(&error) => {
            note_missing_stack(client, &stack, &error).await;
            Ok(ExitCode::SUCCESS)
        }
        listed => listed,
    }
}

async fn ls(client: &mut Client, list_args: &ListArgs) -> anyhow::Result<ExitCode> {
    let (mut stacks, sources) =
        tokio::try_join!(client.list(ListStacksRequest::default()), git::Overview::load(client))?;
    stacks.sort_by_cached_key(|summary| natural_key(name_of(summary)));

    let rows: Vec<Row> =
        stacks.iter().map(|summary| row(summary, sources.source(name_of(summary)))).collect();

    let mut shown = TABLE.shown.to_vec();
    let has_values = |name: &&str| rows.iter().any(|row| !row.cell(name).is_empty());
    let further = [&["Git"][..], &git::Relations::FIELDS, &["CloneOf", "Drift", "Reserved"]];
    shown.extend(further.concat().into_iter().filter(has_values));
    list_args.print_fitted(Table { shown: &shown, ..TABLE }, &[], &rows, &stacks)?;

    if !list_args.quiet {
        let is_listed = |name: &str| stacks.iter().any(|summary| name_of(summary) == name);
        sources.notes(is_listed).iter().for_each(output::note);
    }
    Ok(ExitCode::SUCCESS)
}

fn name_of(summary: &StackSummary) -> &str {
    summary.stack.as_ref().and_then(|stack| stack.spec.as_ref()).map_or("", |spec| &spec.name)
}

const TABLE: Table<'_> = Table {
    headers: &[
        ("Name", "NAME"),
        ("Services", "SERVICES"),
        ("Tasks", "TASKS"),
        ("Revision", "REVISION"),
        ("State", "STATE"),
        ("Git", "GIT"),
        ("Follows", "FOLLOWS"),
        ("PreviewOf", "PREVIEW OF"),
        ("URL", "URL"),
        ("CloneOf", "CLONE OF"),
        ("Drift", "DRIFT"),
        ("Reserved", "RESERVED"),
    ],
    shown: &["Name", "Services", "Tasks", "Revision", "State"],
};

fn row(summary: &StackSummary, source: Option<&GitSource>) -> Row {
    let stack = summary.stack.clone().unwrap_or_default();
    let spec = stack.spec.unwrap_or_default();
    let name = spec.name;
    let tasks = summary.tasks.unwrap_or_default();
    let drift: Vec<&str> = summary.drift.iter().map(|change| change.description.as_str()).collect();
    let relations = source.map(git::Relations::of).unwrap_or_default();
    // A preview has an origin too, because it shares the overrides of a clone.
    let clone_origin = spec.clone_origin.filter(|origin| origin.preview.is_none());

    let fields = object! {
        "Name": &name,
        "Services": summary.services.to_string(),
        "Tasks": format!("{}/{}", tasks.running, tasks.desired),
        "Revision": stack.revision.to_string(),
        "State": state(summary),
        "Git": source.map(git::summary).unwrap_or_default(),
        "Follows": relations.follows,
        "PreviewOf": relations.preview_of,
        "URL": relations.url,
        "CloneOf": clone_origin.unwrap_or_default().stack,
        "Drift": drift.join("; "),
        "Reserved": stack.reserved.unwrap_or_default().names().join(", "),
    };
    Row::new(name, fields)
}

fn state(summary: &StackSummary) -> String {
    match &summary.health {
        Some(health) if health.remark.is_empty() => health.label.clone(),
        Some(health) => format!("{} ({})", health.label, health.remark),
        None => "unknown".to_owned(),
    }
}

fn is_missing(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Status>().is_some_and(|status| status.code() == Code::NotFound)
}

/// Prints Docker's note for an unknown stack, which is not treated as an error.
async fn note_missing_stack(client: &mut Client, stack: &str, error: &anyhow::Error) {
    output::note(format!("Nothing found in stack: {stack}"));
    if let Some(status) = error.downcast_ref::<Status>()
        && let Some(hint) = suggest::hint(client, status).await
    {
        output::note(hint);
    }
}
