//! Implements `ctl node reclaim`.

use std::process::ExitCode;

use clap::Args;
use shoal_proto::v1::ReclaimNodeRequest;

use super::resolve_self;
use crate::client::Client;
use crate::ui::output;

/// Options for `ctl node reclaim`.
#[derive(Debug, Args)]
pub(crate) struct Reclaim {
    /// Name or ID under which the host has rejoined, or "self" for the current node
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
