//! Defines and dispatches the `ctl service` subcommands.

mod create;
mod history;
mod inspect;
mod ls;
mod mode;
mod options;
mod remove;
mod rollback;
pub(super) mod run_state;
mod scale;
mod update;
mod update_rm_flags;
pub(super) mod wait;

use std::process::ExitCode;

use clap::Subcommand;
use shoal_proto::v1::{ListServicesRequest, ListTasksRequest, LogsRequest, RunState};

pub(super) use ls::{Ls, ls};
pub(super) use options::port::published;

use super::logs::{self, LogArgs};
use super::tasks::{self, TaskListing};
use crate::cli::lazy_args::LazyArgs;
use crate::client::Client;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a service, print its ID and wait until it is running
    Create(LazyArgs<create::Create>),
    /// Update a service and wait for it to converge
    Update(LazyArgs<update::Update>),
    /// Stop one or more services, keeping their replica counts, data and logs
    Stop(run_state::StopServices),
    /// Start one or more stopped services and their dependencies
    Start(run_state::Services),
    /// Replace all tasks of one or more services with a rolling update, or start them if stopped
    Restart(update::Restart),
    /// Run one or more jobs now (same as "ctl service restart", but only for jobs)
    ///
    /// A run that is still in progress is canceled, unless the schedule has "concurrency: allow".
    Run(update::Restart),
    /// Revert a service to its previous revision and wait for it to converge
    Rollback(rollback::Rollback),
    /// Show a service's revisions, newest first
    History(history::History),
    /// List the runs of jobs in the last seven days, newest first
    Runs(super::archive::Runs),
    /// List services
    #[command(visible_alias = "list")]
    Ls(Ls),
    /// List the current and past tasks of one or more services
    #[command(after_help = tasks::SERVICE_PS_EXAMPLES)]
    Ps {
        /// Service names or IDs
        #[arg(required = true)]
        services: Vec<String>,
        #[command(flatten)]
        listing: TaskListing,
    },
    /// Fetch the logs of a service or task
    Logs {
        /// Service, or task (SERVICE.SLOT or task ID)
        service: String,
        #[command(flatten)]
        args: LogArgs,
    },
    /// Scale one or more services and wait for them to converge
    Scale(scale::Scale),
    /// Display detailed information on one or more services
    Inspect(inspect::Inspect),
    /// Remove one or more services and wait for the removal to finish
    #[command(visible_alias = "remove")]
    Rm(remove::Remove),
}

pub(super) async fn run(client: &mut Client, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Create(args) => create::run(client, *args.0).await,
        Command::Update(args) => update::run(client, *args.0).await,
        Command::Stop(args) => args.run(client).await,
        Command::Start(args) => args.set(client, RunState::Started).await,
        Command::Restart(args) => update::restart(client, args).await,
        Command::Run(args) => update::run_jobs(client, args).await,
        Command::Rollback(args) => rollback::run(client, args).await,
        Command::History(args) => history::run(client, args).await,
        Command::Runs(args) => super::archive::runs(client, args).await,
        Command::Ls(args) => ls(client, ListServicesRequest::default(), &args).await,
        Command::Ps { services, listing } => {
            let request = |service| ListTasksRequest { service, ..ListTasksRequest::default() };
            let requests = services.into_iter().map(request).collect();
            tasks::list(client, requests, &listing).await
        }
        Command::Logs { service, args } => {
            logs::show(client, LogsRequest { service, ..LogsRequest::default() }, &args).await
        }
        Command::Scale(args) => scale::run(client, args).await,
        Command::Inspect(args) => inspect::run(client, args).await,
        Command::Rm(args) => remove::run(client, args).await,
    }
}
