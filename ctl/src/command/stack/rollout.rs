//! Reports the result of a deploy or rollback, and waits for its rollout.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use shoal_proto::units::duration;
use shoal_proto::v1::{DeployStackResponse, RenamedService, RollbackStackRequest};

use crate::client::Client;
use crate::ui::output;
use crate::ui::rollout_progress::{WaitOptions, wait_for_rollout, watch_rollout};

#[derive(Debug, Args)]
pub(super) struct WaitArgs {
    /// Exit immediately instead of waiting for the services to converge
    #[arg(short, long)]
    detach: bool,

    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,

    /// Maximum time to wait; 0 waits indefinitely
    #[arg(long, default_value = "5m", value_parser = duration::parse)]
    timeout: Duration,

    /// Time that all tasks must stay running for the deploy to succeed
    #[arg(long, default_value = "1s", value_parser = duration::parse)]
    monitor: Duration,
}

impl WaitArgs {
    pub(super) async fn wait(
        &self,
        client: &mut Client,
        deployed: &DeployStackResponse,
    ) -> anyhow::Result<ExitCode> {
        if self.detach {
            return Ok(ExitCode::SUCCESS);
        }
        let timeout = (!self.timeout.is_zero()).then_some(self.timeout);
        let options = WaitOptions { timeout, monitor: self.monitor, quiet: self.quiet };
        // Without a new port, the search for conflicts is not worth a remote round trip.
        match client.is_remote && deployed.created.is_empty() && deployed.updated.is_empty() {
            true => watch_rollout(client, deployed.awaited.clone(), options).await,
            false => wait_for_rollout(client, deployed.awaited.clone(), options).await,
        }
    }

    /// Rolls a stack back and waits for it.
    pub(super) async fn roll_back(
        &self,
        client: &mut Client,
        request: RollbackStackRequest,
    ) -> anyhow::Result<ExitCode> {
        let name = request.stack.clone();
        let response = client.stacks.rollback_stack(request).await?.into_inner();
        output::line(format!("Rolling back {name} to revision {}", response.restored_revision))?;
        let deployed = response.deployed.unwrap_or_default();
        print_changes(&deployed)?;
        self.wait(client, &deployed).await
    }
}

pub(super) fn print_changes(deployed: &DeployStackResponse) -> anyhow::Result<()> {
    output::warnings(&deployed.warnings);
    deployed.notes.iter().for_each(output::note);
    for (verb, services) in [
        ("Creating", &deployed.created),
        ("Updating", &deployed.updated),
        ("Removing", &deployed.removed),
    ] {
        for service in services {
            output::line(format!("{verb} service {service}"))?;
        }
    }
    for RenamedService { from, to } in &deployed.renamed {
        output::line(format!("Renaming service {from} to {to}"))?;
    }
    Ok(())
}
