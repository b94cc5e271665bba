//! Implements `ctl volume adopt` and `ctl volume reset`, which let tasks start on other data than
//! they last used. Neither deletes a copy.

use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;
use clap::Args;
use shoal_proto::StatusExt;
use shoal_proto::api::consequence::Consent;
use shoal_proto::v1::{AdoptVolumeRequest, ClusterVolume, ClusterVolumeRequest, ErrorReason};
use tonic::Status;

use super::{records, rerun};
use crate::cli::accept::AcceptFlag;
use crate::cli::timeout::TimeoutFlag;
use crate::client::Client;
use crate::command::node::resolve_self;
use crate::host::working_dir::WorkingDir;
use crate::ui::confirm::{accept, accept_risk};
use crate::ui::consent::with_consent;
use crate::ui::output;

/// Options for `ctl volume adopt`.
#[derive(Debug, Args)]
#[command(
    after_help = "No data is copied or deleted. Running tasks restart on the adopted copy. For a mirrored \
    volume, the command first says what happens to the other copy.\n\n\
    The exception is a mirror whose copies differ: the differing blocks of the other copy are \
    overwritten, and tasks restart only if you choose the standby.\n\n\
    Examples:\n  ctl volume adopt shop_data --node node-2\n  ctl volume adopt /srv/db --node node-2"
)]
pub(crate) struct Adopt {
    /// Volume name or host path; NAME@NODE selects among several of the same name
    volume: String,
    /// Node whose copy to use
    #[arg(long)]
    node: String,
    /// Do not prompt if the copy of a mirrored volume may lack writes, or overwrites the other copy
    #[arg(short, long)]
    force: bool,
    /// Do not wait for the one-shot services that run again, or for their dependents
    #[arg(short, long)]
    detach: bool,
    #[command(flatten)]
    timeout: TimeoutFlag,
    #[command(flatten)]
    accept: AcceptFlag,
}

/// Options for `ctl volume reset`.
#[derive(Debug, Args)]
#[command(
    after_help = "Running tasks restart without their data. The previous copy is not deleted."
)]
pub(crate) struct Reset {
    /// Volume name or host path; NAME@NODE selects among several of the same name
    volume: String,
    /// Do not ask for confirmation
    #[arg(short, long)]
    force: bool,
    /// Do not wait for the one-shot services that run again, or for their dependents
    #[arg(short, long)]
    detach: bool,
    #[command(flatten)]
    timeout: TimeoutFlag,
    #[command(flatten)]
    accept: AcceptFlag,
}

pub(super) async fn adopt(client: &mut Client, args: Adopt) -> anyhow::Result<ExitCode> {
    let node = resolve_self(client, args.node).await?;
    let volume = record_name(&args.volume)?;
    let mut request = AdoptVolumeRequest { volume, node, accept_loss: false };
    let mut consent = args.accept.consent();
    let record = match send_adoption(client, &request, &mut consent).await {
        Err(status) if status.reason() == ErrorReason::DataAtRisk => {
            output::note(format!("warning: {}", status.message()));
            accept_risk(&format!("adopt this copy of {}", request.volume), args.force)?;
            request.accept_loss = true;
            send_adoption(client, &request, &mut consent).await?
        }
        adopted => adopted?,
    };

    match records::repair_nodes(&record) {
        Some((source, target)) => report_choice(&record, source, target)?,
        None => report(&record, &format!("the copy on {}", record.node_name))?,
    }
    if args.detach {
        return Ok(ExitCode::SUCCESS);
    }
    args.timeout.limit(rerun::wait_after_recovery(client, &record)).await
}

async fn send_adoption(
    client: &Client,
    request: &AdoptVolumeRequest,
    consent: &mut Consent,
) -> Result<ClusterVolume, Status> {
    let adopted = with_consent(client, consent, async |client| {
        client.control.adopt_volume(request.clone()).await
    })
    .await?;
    Ok(adopted.into_inner())
}

/// Reports that the differing copy on the node `target` is repaired from the node `source`.
fn report_choice(record: &ClusterVolume, source: &str, target: &str) -> anyhow::Result<()> {
    let services = records::services(record);
    if source != record.node_name && !services.is_empty() {
        output::note(format!("{} will restart on {source}.", services.join(", ")));
    }
    output::note(format!(
        "The copy on {target} will be repaired from {source}; follow that with \"ctl status\"."
    ));
    output::line(&record.name)?;
    Ok(())
}

pub(super) async fn reset(client: &mut Client, args: Reset) -> anyhow::Result<ExitCode> {
    let volume = record_name(&args.volume)?;
    if !args.force {
        for record in
            records::list(client).await?.iter().filter(|record| records::is_named(record, &volume))
        {
            output::note(format!("A reset gives up the data of {}.", records::describe(record)));
            if record.backup.as_ref().is_some_and(|backup| backup.succeeded_at.is_some()) {
                output::note(format!(
                    "To use its backup, run \"ctl volume restore {volume} --force\"."
                ));
            }
        }
    }
    accept(&format!("reset {}", shoal_proto::volume::describe(&volume)), args.force)?;

    let request = ClusterVolumeRequest { volume };
    let mut consent = args.accept.consent();
    let record = with_consent(client, &mut consent, async |client| {
        client.control.reset_volume(request.clone()).await
    })
    .await?;
    report(record.get_ref(), "a new, empty copy")?;
    if args.detach {
        return Ok(ExitCode::SUCCESS);
    }
    args.timeout.limit(rerun::wait_after_recovery(client, record.get_ref())).await
}

/// Resolves a relative host path as a deploy does. Other arguments are returned unchanged.
pub(super) fn record_name(text: &str) -> anyhow::Result<String> {
    let path = Path::new(text);
    let is_path = text.starts_with('.') || text.contains('/');
    if !is_path || path.is_absolute() {
        return Ok(text.to_owned());
    }
    let working_dir = WorkingDir::find().context("cannot determine the working directory")?;
    Ok(working_dir.absolute(path).display().to_string())
}

fn report(record: &ClusterVolume, data: &str) -> anyhow::Result<()> {
    let services = records::services(record);
    if !services.is_empty() {
        output::note(format!("{} will use {data}.", services.join(", ")));
    }
    for copy in &record.stale_copies {
        output::note(format!("A stale copy remains on {}.", copy.node_name));
    }
    output::line(&record.name)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolves_only_relative_paths() {
        for text in ["data", "data.slot2@n1", "/srv/data"] {
            assert_eq!(record_name(text).unwrap(), text);
        }
        let dir = WorkingDir::find().unwrap().dir;
        for (text, name) in [("./data", "data"), ("a/../data/", "data"), ("./data@n1", "data@n1")] {
            assert_eq!(record_name(text).unwrap(), dir.join(name).display().to_string());
        }
    }
}
