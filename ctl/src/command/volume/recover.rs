//! Implements `ctl volume adopt` and `ctl volume reset`, which let tasks start on other data than
//! they last used. Neither deletes anything.

use std::process::ExitCode;

use clap::Args;
use shoal_proto::v1::{AdoptVolumeRequest, ClusterVolume, ClusterVolumeRequest};

use super::records;
use crate::client::Client;
use crate::command::node::resolve_self;
use crate::ui::output;

/// Options for `ctl volume adopt`.
#[derive(Debug, Args)]
#[command(
    after_help = "No data is copied or deleted. Running tasks restart on the adopted copy.\n\n\
    Examples:\n  ctl volume adopt shop_data --node node-2\n  ctl volume adopt /srv/db --node node-2"
)]
pub(crate) struct Adopt {
    /// Volume name or host path; NAME@NODE selects among several of the same name
    volume: String,
    /// Node whose copy to use
    #[arg(long)]
    node: String,
}

/// Options for `ctl volume reset`.
#[derive(Debug, Args)]
#[command(
    after_help = "Running tasks restart without their data. The previous copy is not deleted."
)]
pub(crate) struct Reset {
    /// Volume name or host path; NAME@NODE selects among several of the same name
    volume: String,
}

pub(super) async fn adopt(client: &mut Client, args: Adopt) -> anyhow::Result<ExitCode> {
    let node = resolve_self(client, args.node).await?;
    let request = AdoptVolumeRequest { volume: args.volume, node };
    let record = client.control.adopt_volume(request).await?.into_inner();
    report(&record, &format!("the copy on {}", record.node_name))
}

pub(super) async fn reset(client: &mut Client, args: Reset) -> anyhow::Result<ExitCode> {
    let request = ClusterVolumeRequest { volume: args.volume };
    report(&client.control.reset_volume(request).await?.into_inner(), "a new, empty copy")
}

fn report(record: &ClusterVolume, data: &str) -> anyhow::Result<ExitCode> {
    let services = records::services(record);
    if !services.is_empty() {
        output::note(format!("{} will use {data}.", services.join(", ")));
    }
    for copy in &record.stale_copies {
        output::note(format!("A stale copy remains on {}.", copy.node_name));
    }
    output::line(&record.name)?;
    Ok(ExitCode::SUCCESS)
}
