//! Implements `ctl node drain`.

mod wait;

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use shoal_proto::units::duration;
use shoal_proto::v1::{NodeAvailability, UpdateNodeRequest};

use super::impact;
use crate::client::Client;
use crate::command::volume::relocate;
use crate::ui::rollout_progress::interrupted;
use crate::ui::{output, waits};
use wait::Evacuation;

/// Options for `ctl node drain`.
#[derive(Debug, Args)]
pub(crate) struct Drain {
    /// Node name or ID
    node: String,
    /// First move the node's named volumes to other nodes; protected mirrored volumes always move
    #[arg(long)]
    move_volumes: bool,
    /// Do not prompt if services cannot move, which stops them, or anonymous volumes stay behind
    #[arg(short, long)]
    force: bool,
    /// Exit without waiting for the tasks to run on other nodes
    #[arg(short, long)]
    detach: bool,
    /// Maximum time to wait for another operation (at most 15m), and then for the tasks; 0 sets no limit
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = duration::parse)]
    timeout: Duration,
}

pub(super) async fn run(client: &mut Client, args: Drain) -> anyhow::Result<ExitCode> {
    let timeout = args.timeout;
    let client = &mut client.on_wait(move |wait| waits::report_call(wait, timeout));

    if args.move_volumes {
        let code = relocate::empty_node(client, &args.node, args.force).await?;
        if code != ExitCode::SUCCESS {
            return Ok(code);
        }
    }
    let request = UpdateNodeRequest {
        node: args.node.clone(),
        availability: Some(NodeAvailability::Drain.into()),
        accept_impact: impact::confirm_drain(client, &args.node, args.force).await?,
        ..UpdateNodeRequest::default()
    };
    let evacuation = Evacuation::plan(client, &args.node).await?;
    client.control.update_node(request).await?;
    output::line(args.node)?;
    if args.detach {
        return Ok(ExitCode::SUCCESS);
    }
    tokio::select! {
        finished = evacuation.wait(client, args.timeout) => finished.map(|()| ExitCode::SUCCESS),
        _ = tokio::signal::ctrl_c() => Ok(interrupted()),
    }
}
