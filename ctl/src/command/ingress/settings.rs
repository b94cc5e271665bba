//! Implements `ctl ingress update`.

use anyhow::{Context, ensure};
use clap::{Args, value_parser};
use shoal_proto::v1::{AcmeSettings, GetIngressRequest, IngressSettings, UpdateIngressRequest};

use super::addresses::{AddressArgs, describe};
use crate::cli::bool_flag::parse_bool;
use crate::client::Client;
use crate::host::untrusted_path::read_decoded;
use crate::ui::output;

#[derive(Debug, Args)]
pub(crate) struct Update {
    /// Serve HTTP on this port of every edge node (initially 80)
    #[arg(long, value_name = "PORT", value_parser = value_parser!(u32).range(1..=65535))]
    http_port: Option<u32>,
    /// Serve HTTPS on this port of every edge node (initially 443)
    #[arg(long, value_name = "PORT", value_parser = value_parser!(u32).range(1..=65535))]
    https_port: Option<u32>,
    /// Trust the load balancer at this address or range to name the client
    #[arg(long, value_name = "CIDR")]
    trusted_proxy_add: Vec<String>,
    /// Stop trusting this address or range
    #[arg(long, value_name = "CIDR")]
    trusted_proxy_rm: Vec<String>,
    /// Accept the PROXY protocol, version 1 or 2, from trusted proxies
    ///
    /// Connections without a PROXY header keep working. Turn this on first, and then make the load
    /// balancer send the header.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", value_parser = parse_bool)]
    proxy_protocol: Option<bool>,
    /// Log the requests of all routes to ingress-access.log in each node's data directory
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", value_parser = parse_bool)]
    access_log: Option<bool>,
    /// Order certificates from this ACME directory; "" selects Let's Encrypt
    #[arg(long, value_name = "URL")]
    acme_directory: Option<String>,
    /// Register this contact address with the CA; "" removes it. Let's Encrypt sends no mail to it
    #[arg(long, value_name = "ADDRESS")]
    acme_email: Option<String>,
    /// Trust these PEM certificates when connecting to the ACME directory; "" removes them
    #[arg(long, value_name = "FILE")]
    acme_ca: Option<String>,
    #[command(flatten)]
    addresses: AddressArgs,
}

pub(super) async fn update(client: &mut Client, args: Update) -> anyhow::Result<()> {
    let addresses = args.addresses.into_update()?;
    let shows_addresses = addresses.is_some();
    let current = client.ingress.get_ingress(GetIngressRequest {}).await?.into_inner();
    let settings = current.settings.unwrap_or_default();
    let acme = current.acme.unwrap_or_default();

    let mut trusted_proxies = [settings.trusted_proxies, args.trusted_proxy_add].concat();
    for range in &args.trusted_proxy_rm {
        ensure!(trusted_proxies.contains(range), "{range} is not a trusted proxy");
    }
    trusted_proxies.retain(|range| !args.trusted_proxy_rm.contains(range));
    trusted_proxies.sort();
    trusted_proxies.dedup();

    let settings = IngressSettings {
        http_port: args.http_port.unwrap_or(settings.http_port),
        https_port: args.https_port.unwrap_or(settings.https_port),
        access_log: args.access_log.unwrap_or(settings.access_log),
        proxy_protocol: args.proxy_protocol,
        trusted_proxies,
        ..IngressSettings::default()
    };
    let acme = AcmeSettings {
        directory: args.acme_directory.unwrap_or(acme.directory),
        email: args.acme_email.unwrap_or(acme.email),
        ca_pem: match args.acme_ca.as_deref() {
            None => acme.ca_pem,
            Some("") => String::new(),
            Some(path) => std::fs::File::open(path)
                .and_then(read_decoded)
                .with_context(|| format!("cannot read {path}"))?,
        },
    };

    let request = UpdateIngressRequest { settings: Some(settings), acme: Some(acme), addresses };
    client.ingress.update_ingress(request).await?;
    if shows_addresses {
        let ingress = client.ingress.get_ingress(GetIngressRequest {}).await?.into_inner();
        ingress.addresses.iter().map(describe).try_for_each(output::line)?;
    }
    output::line("Ingress updated.")
}
