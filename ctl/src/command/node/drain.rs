//! Implements `ctl node drain`.

use std::process::ExitCode;

use clap::Args;
use shoal_proto::v1::{NodeAvailability, UpdateNodeRequest};

use super::impact;
use crate::client::Client;
use crate::command::volume::relocate;
use crate::ui::output;

/// Options for `ctl node drain`.
#[derive(Debug, Args)]
pub(crate) struct Drain {
    /// Node name or ID
    node: String,
    /// First move the node's named volumes to other nodes
    #[arg(long)]
    move_volumes: bool,
    /// Do not prompt if services cannot move, which stops them, or anonymous volumes stay behind
    #[arg(short, long)]
    force: bool,
}

pub(super) async fn run(client: &mut Client, args: Drain) -> anyhow::Result<ExitCode> {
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
    client.control.update_node(request).await?;
    output::line(args.node)?;
    Ok(ExitCode::SUCCESS)
}
