//! Implements `ctl service inspect`.

mod pretty;

use std::process::ExitCode;

use clap::Args;
use shoal_proto::v1::{GetServiceRequest, ListNetworksRequest};

use crate::client::Client;
use crate::command::inspect::{Kind, Look, all};
use crate::ui::batch::Outcome;
use crate::ui::output;

/// Display detailed information on one or more services.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  ctl service inspect web\n  ctl service inspect --pretty web")]
pub(crate) struct Inspect {
    #[command(flatten)]
    look: Look,
    /// Service names or IDs
    #[arg(required = true)]
    services: Vec<String>,
    /// Print the information in a human-readable format
    #[arg(long, conflicts_with = "format")]
    pretty: bool,
}

pub(super) async fn run(client: &mut Client, args: Inspect) -> anyhow::Result<ExitCode> {
    if !args.pretty {
        return all(client, Some(Kind::Service), args.services, &args.look, false).await;
    }
    let mut outcome = Outcome::new();
    let mut found = Vec::new();
    for service in args.services {
        let answer = client.control.get_service(GetServiceRequest { service }).await;
        let Some(answer) = outcome.value(answer) else { continue };
        let answer = answer.into_inner();
        found.extend(answer.service.map(|service| (service, answer.counts.unwrap_or_default())));
    }
    let answer = client.control.list_networks(ListNetworksRequest {}).await?;
    let networks = answer.into_inner().networks.into_iter();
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
