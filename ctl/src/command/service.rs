//! `ctl service`.

mod create;
mod history;
mod inspect;
mod ls;
mod mode;
mod options;
mod rollback;
mod scale;
mod update;
mod update_rm_flags;
mod wait;

use std::process::ExitCode;

use clap::Subcommand;
use shoal_proto::v1::{
    ListServicesRequest, ListTasksRequest, LogsRequest, RemoveServiceRequest, WatchRequest,
};

pub(super) use ls::{Ls, ls};
pub(super) use options::port::published;

use super::logs::{self, LogArgs};
use super::tasks::{self, TaskListing};
use crate::cli::lazy_args::Late;
use crate::client::Client;
use crate::ui::batch::Outcome;
use crate::ui::output;
use crate::ui::rollout_progress::until_gone;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Make a service of an image, print its id and wait until it runs
    Create(Late<create::Create>),
    /// Change a service, and wait until its tasks are as asked for
    Update(Late<update::Update>),
    /// Replace all tasks of services by new ones, as their updates are configured, and wait until they run
    Restart(update::Restart),
    /// Make a service what it was before its last change, and wait until it is
    Rollback(rollback::Rollback),
    /// Show what a service was, the newest revision first
    History(history::History),
    /// List the services
    #[command(visible_alias = "list")]
    Ls(Ls),
    /// List the tasks of services, with those that ended before
    #[command(after_help = tasks::EXAMPLES_OF_SERVICES)]
    Ps {
        /// The services
        #[arg(required = true)]
        services: Vec<String>,
        #[command(flatten)]
        listing: TaskListing,
    },
    /// Show the logs of a service's tasks, or of one task (SERVICE.SLOT or its id)
    Logs {
        /// The service or task
        service: String,
        #[command(flatten)]
        args: LogArgs,
    },
    /// Give services another number of replicas, and wait until they run
    Scale(scale::Scale),
    /// Show all that is known of services, as JSON or for people
    Inspect(inspect::Inspect),
    /// Stop and remove services, and wait until they are gone
    #[command(visible_alias = "remove")]
    Rm {
        /// The services
        #[arg(required = true)]
        services: Vec<String>,
        /// Don't wait until they are gone
        #[arg(short, long)]
        detach: bool,
    },
}

pub(super) async fn run(client: &mut Client, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Create(args) => create::run(client, *args.0).await,
        Command::Update(args) => update::run(client, *args.0).await,
        Command::Restart(args) => update::restart(client, args).await,
        Command::Rollback(args) => rollback::run(client, args).await,
        Command::History(args) => history::run(client, args).await,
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
        Command::Rm { services, detach } => rm(client, services, detach).await,
    }
}

/// All of them stop side by side. Until they are gone their names, secrets and networks are in use.
async fn rm(client: &mut Client, services: Vec<String>, detach: bool) -> anyhow::Result<ExitCode> {
    let mut outcome = Outcome::new();
    let mut leaving = Vec::new();
    for service in services {
        let request = RemoveServiceRequest { service: service.clone() };
        let removed = client.control.remove_service(request).await;
        if let Some(removed) = outcome.value(removed) {
            leaving.push(removed.into_inner().id);
            output::line(service)?;
        }
    }
    for service in leaving.into_iter().filter(|_| !detach) {
        let code = until_gone(client, WatchRequest { service, ..WatchRequest::default() }).await?;
        if code != ExitCode::SUCCESS {
            return Ok(code);
        }
    }
    Ok(outcome.code)
}
