//! Implements `ctl top`, which lists a container's processes.

use std::process::ExitCode;

use clap::Args;
use jiff::tz::TimeZone;
use shoal_docker::top;
use shoal_proto::v1::{ContainerRequest, Process};

use crate::client::Client;
use crate::command::Listing;
use crate::ui::listing::{Row, Table};

/// Display the running processes of a container.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  ctl top web\n  ctl top web -o pid,time,cmd\n  ctl top web aux"
)]
pub(crate) struct Top {
    #[command(flatten)]
    listing: Listing,
    /// Container, followed by ps(1) options: -o COLUMNS, -ef or aux
    #[arg(required = true, trailing_var_arg = true, value_names = ["CONTAINER", "OPTIONS"])]
    words: Vec<String>,
}

pub(super) async fn run(client: &mut Client, args: Top) -> anyhow::Result<ExitCode> {
    let mut words = args.words.into_iter();
    let container = words.next().unwrap_or_default();
    let heads = top::columns(&words.collect::<Vec<_>>().join(" "))?;
    let request = ContainerRequest { container };
    let processes = client.containers.top_container(request).await?.into_inner().processes;
    let zone = TimeZone::system();
    let row = |process: &Process| Row::new(process.pid.to_string(), top::fields(process, &zone));
    let rows: Vec<Row> = processes.iter().map(row).collect();
    let shown: Vec<&'static str> = heads.iter().map(|(field, _)| *field).collect();
    args.listing.print(Table { headers: &heads, shown: &shown }, &rows, &processes)?;
    Ok(ExitCode::SUCCESS)
}
