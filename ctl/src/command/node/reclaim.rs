//! Implements `ctl node reclaim`.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::bail;
use clap::Args;
use shoal_proto::v1::{GetNodeRequest, NodeState, ReclaimNodeRequest};
use tonic::Code;

use super::resolve_self;
use crate::client::Client;
use crate::ui::output;

/// How long to wait for a readmitted worker, which asks for a certificate every few seconds.
const READMISSION_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Options for `ctl node reclaim`.
#[derive(Debug, Args)]
#[command(
    after_help = "A worker that is down because its certificate has expired, or is not valid yet, is \
    readmitted with its ID and its data. For ten minutes, the host that has its last key can get a new \
    certificate. If that host was lost or stolen, remove the node instead."
)]
pub(crate) struct Reclaim {
    /// Name or ID of the worker to readmit or of the rejoined host, or "self" for the current node
    node: String,
    /// Name or ID of the host's former node, which must be down or removed [default: the name with
    /// which the host joined]
    #[arg(long, value_name = "NODE")]
    from: Option<String>,
}

pub(super) async fn run(client: &mut Client, args: Reclaim) -> anyhow::Result<ExitCode> {
    let node = resolve_self(client, args.node).await?;
    let request = ReclaimNodeRequest { node, former: args.from.unwrap_or_default() };
    let response = client.control.reclaim_node(request).await?.into_inner();
    let name = response.name;
    if response.readmitted {
        output::note(format!("Waiting for {name} to replace its certificate."));
        wait_for_return(client, &name).await?;
        output::line(format!("{name} is ready"))?;
        return Ok(ExitCode::SUCCESS);
    }

    output::line(match response.volumes.join(", ").as_str() {
        "" => name.clone(),
        volumes => format!("{name} has regained {volumes}"),
    })?;
    for volume in response.missing {
        output::note(format!(
            "warning: {name} lacks the current copy of volume {volume}; its tasks keep waiting"
        ));
    }
    Ok(ExitCode::SUCCESS)
}

/// Waits until the readmitted node `name` is ready.
async fn wait_for_return(client: &mut Client, name: &str) -> anyhow::Result<()> {
    let started = Instant::now();
    while started.elapsed() < READMISSION_TIMEOUT {
        match client.control.get_node(GetNodeRequest { node: name.to_owned() }).await {
            Ok(response) => {
                let status = response.into_inner().node.and_then(|node| node.status);
                if status.is_some_and(|status| status.state() == NodeState::Ready) {
                    return Ok(());
                }
            }
            Err(status) if status.code() == Code::Unavailable => {}
            Err(status) => return Err(status.into()),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    bail!(
        "node {name} has not returned, but may still do so within ten minutes; start its agent, \
         upgrade it if it is older than the managers, and see \"journalctl -u shoal\" on the host"
    )
}
