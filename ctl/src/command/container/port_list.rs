//! Implements `ctl port`, which lists a container's published ports.

use std::process::ExitCode;

use clap::Args;
use shoal_proto::v1::PortSpec;

use super::{inspect_container, port as ports};
use crate::client::Client;
use crate::ui::output;

/// Show the ports that a container publishes.
#[derive(Debug, Args)]
pub(crate) struct Port {
    /// Container name or ID
    container: String,
    /// Container port to look up (e.g. 80 or 53/udp)
    port: Option<String>,
}

pub(super) async fn run(client: &mut Client, args: Port) -> anyhow::Result<ExitCode> {
    let found = inspect_container(&mut client.containers, &args.container).await?;
    let published = found.summary.unwrap_or_default().ports;
    let mut any = false;
    for port in published
        .iter()
        .flat_map(PortSpec::individual_ports)
        .filter(|port| port.published_port != 0)
    {
        let target = format!("{}/{}", port.target_port, port.protocol());
        let host = format!("{}:{}", ports::host(&port), port.published_port);
        match &args.port {
            None => output::line(format!("{target} -> {host}"))?,
            Some(wanted) if *wanted == target || format!("{wanted}/tcp") == target => {
                output::line(host)?;
            }
            Some(_) => continue,
        }
        any = true;
    }
    if !any && let Some(wanted) = &args.port {
        anyhow::bail!("container {} does not publish port {wanted}", args.container);
    }
    Ok(ExitCode::SUCCESS)
}
