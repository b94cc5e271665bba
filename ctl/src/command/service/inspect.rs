//! Implements `ctl service inspect`.

mod pretty;

use std::process::ExitCode;

use clap::Args;
use shoal_proto::v1::{GetServiceRequest, ListNetworksRequest};

use crate::client::Client;
use crate::command::inspect::{FormatArgs, Kind, inspect_all};
use crate::ui::batch_errors::Batch;
use crate::ui::output;

/// Display detailed information on one or more services.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  ctl service inspect web\n  ctl service inspect --pretty web")]
pub(crate) struct Inspect {
    #[command(flatten)]
    output_format: FormatArgs,
    /// Service names or IDs
    #[arg(required = true)]
    services: Vec<String>,
    /// Print the information in a human-readable format
    #[arg(long, conflicts_with = "format")]
    pretty: bool,
}

pub(super) async fn run(client: &mut Client, args: Inspect) -> anyhow::Result<ExitCode> {
    if !args.pretty {
        return inspect_all(client, Some(Kind::Service), args.services, &args.output_format, false)
            .await;
    }
    let mut outcome = Batch::new();
    let mut found = Vec::new();
    for service in args.services {
        let response = client.control.get_service(GetServiceRequest { service }).await;
        let Some(response) = outcome.value(response) else { continue };
        let response = response.into_inner();
        found
            .extend(response.service.map(|service| (service, response.counts.unwrap_or_default())));
    }
    let networks = client.list(ListNetworksRequest::default()).await?.into_iter();
    let networks =
        networks.map(|network| (network.id, network.spec.unwrap_or_default().name)).collect();
    for (index, (service, counts)) in found.iter().enumerate() {
        if index > 0 {
            output::line("")?;
        }
        output::lines(pretty::page(service, counts, &networks).trim_end())?;
    }
    Ok(outcome.code)
}
