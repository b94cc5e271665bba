//! Implements `ctl ingress`.

pub(super) mod addresses;
mod check;
mod dns;
mod list;
mod maintenance;
mod settings;

use std::process::ExitCode;

use anyhow::ensure;
use clap::Subcommand;
use shoal_proto::v1::{GetIngressRequest, RenewHostRequest, ShareHostRequest};

pub(super) use self::list::report_routes;
use crate::cli::report_format::JsonFormat;
use crate::client::Client;
use crate::ui::output;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List routes with their certificates, and explain failures
    #[command(visible_alias = "list")]
    Ls(list::List),
    /// Follow a request to a host, and name the first step that fails
    Check(check::Check),
    /// Show the ingress settings and shared hosts as JSON
    Inspect(JsonFormat),
    /// Change the ports, the ACME account and other ingress settings
    #[command(arg_required_else_help = true)]
    Update(Box<settings::Update>),
    /// Show a maintenance page in place of a site
    #[command(subcommand)]
    Maintenance(maintenance::Command),
    /// Let other stacks add routes to a host
    Share {
        /// Host name or wildcard
        #[arg(value_name = "HOST")]
        name: String,
        /// Stacks to admit besides those that route the host now; replaces an earlier list
        #[arg(required = true, value_name = "STACK")]
        stacks: Vec<String>,
    },
    /// Stop sharing a host; existing routes remain
    Unshare {
        /// Host name or wildcard
        #[arg(value_name = "HOST")]
        name: String,
    },
    /// Request a new certificate now, for example after correcting a DNS record
    Renew {
        /// Host name or wildcard
        #[arg(value_name = "HOST")]
        name: String,
    },
    /// Manage the DNS providers for wildcard certificates and private hosts
    #[command(subcommand)]
    Dns(dns::Command),
    /// Print the root certificate for routes with "tls: internal"
    Ca,
}

pub(super) async fn run(client: &mut Client, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Ls(args) => list::run(client, args).await?,
        Command::Check(args) => return check::run(client, args).await,
        Command::Inspect(_) => {
            let ingress = client.ingress.get_ingress(GetIngressRequest {}).await?.into_inner();
            output::document(&output::api(&ingress))?;
        }
        Command::Update(args) => settings::update(client, *args).await?,
        Command::Maintenance(command) => maintenance::run(client, command).await?,
        Command::Share { name: host, stacks } => share(client, &host, stacks).await?,
        Command::Unshare { name: host } => share(client, &host, Vec::new()).await?,
        Command::Renew { name: host } => {
            client.ingress.renew_host(RenewHostRequest { host: host.to_ascii_lowercase() }).await?;
            output::line(format!("Requested a certificate for {host}; see \"ctl ingress ls\""))?;
        }
        Command::Dns(command) => dns::run(client, command).await?,
        Command::Ca => {
            let ingress = client.ingress.get_ingress(GetIngressRequest {}).await?.into_inner();
            ensure!(
                !ingress.internal_ca_pem.is_empty(),
                "the internal CA does not exist yet; deploy a route with \"tls: internal\" first"
            );
            ingress.internal_ca_pem.lines().try_for_each(output::line)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn share(client: &mut Client, host: &str, stacks: Vec<String>) -> anyhow::Result<()> {
    let request = ShareHostRequest { host: host.to_ascii_lowercase(), stacks };
    let stacks = client.ingress.share_host(request).await?.into_inner().stacks;
    match stacks.is_empty() {
        true => output::line(format!("{host} has no routes")),
        false => output::line(format!("{host} belongs to {}", stacks.join(", "))),
    }
}
