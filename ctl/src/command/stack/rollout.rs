//! Reports the result of a deploy or rollback, and waits for its rollout.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use shoal_proto::StatusExt;
use shoal_proto::api::consequence::Consent;
use shoal_proto::api::time::proto_duration;
use shoal_proto::units::duration;
use shoal_proto::v1::{
    DeployStackResponse, RenamedService, RollbackStackRequest, RollbackStackResponse,
    RolloutOptions, Stack,
};
use tonic::Status;

use crate::cli::secret_choice;
use crate::client::Client;
use crate::ui::consent::with_consent;
use crate::ui::rollout_progress::{WaitOptions, watch_rollout};
use crate::ui::{closed_ports, output, port_conflicts};

/// Time for the leader to report that a rollout has timed out, including an election.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(45);
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(300);
const DEFAULT_MONITOR: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(super) struct WaitArgs {
    /// Exit immediately instead of waiting for the services to converge
    #[arg(short, long)]
    detach: bool,

    /// Wait despite --detach, as in Compose
    #[arg(long, hide = true)]
    wait: bool,

    /// Compose's form of --timeout
    #[arg(long, hide = true, value_name = "SECONDS", conflicts_with = "timeout")]
    wait_timeout: Option<u32>,

    /// Suppress progress output
    #[arg(short, long)]
    pub(super) quiet: bool,

    /// Maximum time to wait, without holds and the grace periods of replaced tasks; 0 waits
    /// indefinitely [default: 5m]
    #[arg(long, value_parser = duration::parse)]
    timeout: Option<Duration>,

    /// Time that all tasks must stay running for the deploy to succeed [default: 1s]
    #[arg(long, value_parser = duration::parse)]
    pub(super) monitor: Option<Duration>,
}

impl WaitArgs {
    pub(super) fn is_detached(&self) -> bool {
        self.detach && !self.wait
    }

    pub(super) fn given_timeout(&self) -> Option<Duration> {
        self.timeout.or(self.wait_timeout.map(|seconds| Duration::from_secs(seconds.into())))
    }

    fn timeout(&self) -> Duration {
        self.given_timeout().unwrap_or(DEFAULT_TIMEOUT)
    }

    fn monitor(&self) -> Duration {
        self.monitor.unwrap_or(DEFAULT_MONITOR)
    }

    /// Returns the options for the leader. Without a rollback, the timeout only ends the wait.
    pub(super) fn rollout_options(&self, rollback_on_failure: bool) -> RolloutOptions {
        RolloutOptions {
            monitor: Some(proto_duration(self.monitor())),
            rollback_on_failure,
            timeout: rollback_on_failure.then(|| proto_duration(self.timeout())),
        }
    }

    /// Waits for the rollout unless the command is detached, and reports the stack's closed ports.
    pub(super) async fn wait(
        &self,
        client: &mut Client,
        deployed: &DeployStackResponse,
    ) -> anyhow::Result<ExitCode> {
        let code = self.converge(client, deployed).await?;
        if code == ExitCode::SUCCESS
            && checks_ports(client, deployed)
            && let Some(spec) = deployed.stack.as_ref().and_then(|stack| stack.spec.as_ref())
        {
            closed_ports::report_stack(client, &spec.name).await;
        }
        Ok(code)
    }

    async fn converge(
        &self,
        client: &mut Client,
        deployed: &DeployStackResponse,
    ) -> anyhow::Result<ExitCode> {
        if self.is_detached() {
            return Ok(ExitCode::SUCCESS);
        }

        let stack = deployed.stack.as_ref();
        let options = WaitOptions {
            timeout: self.wait_limit(stack),
            monitor: self.monitor(),
            quiet: self.quiet,
        };
        let code = watch_rollout(client, deployed.awaited.clone(), stack, options).await?;

        if code == ExitCode::SUCCESS && !self.quiet && checks_ports(client, deployed) {
            let services = deployed.awaited.iter().map(|service| service.name.as_str());
            port_conflicts::report(client, services).await;
        }
        Ok(code)
    }

    /// Returns how long to wait for the rollout of `stack`, or `None` to wait indefinitely.
    fn wait_limit(&self, stack: Option<&Stack>) -> Option<Duration> {
        let timeout = self.timeout();
        if timeout.is_zero() {
            return None;
        }

        let leader_timeout = stack.and_then(|stack| stack.rollout.as_ref()?.options?.timeout);
        if leader_timeout.is_none() {
            return Some(timeout);
        }

        // The leader times the deploy and then its rollback. This limit covers a lost quorum.
        let extra = self.monitor().saturating_add(VERDICT_TIMEOUT);
        Some(timeout.saturating_add(extra).saturating_mul(2))
    }

    /// Rolls a stack back and waits for it.
    pub(super) async fn roll_back(
        &self,
        client: &mut Client,
        mut request: RollbackStackRequest,
        mut consent: Consent,
    ) -> anyhow::Result<ExitCode> {
        let name = request.stack.clone();
        request.monitor = Some(proto_duration(self.monitor()));

        let response = match send_rollback(client, &request, &mut consent).await {
            Ok(response) => response,
            Err(status) => {
                // The answer applies only to the state in which the question was asked.
                request.expected_revision =
                    status.detail("current").and_then(|text| text.parse().ok());
                let (revision, choice) = secret_choice::ask(status)?;
                request.revision = revision;
                request.secrets = choice.into();
                send_rollback(client, &request, &mut consent).await?
            }
        };

        output::line(format!("Rolling back {name} to revision {}", response.restored_revision))?;
        let deployed = response.deployed.unwrap_or_default();
        print_changes(&deployed)?;

        let code = self.wait(client, &deployed).await?;
        if code == ExitCode::SUCCESS && !self.is_detached() && !deployed.urls.is_empty() {
            crate::command::ingress::report_routes(client, name).await;
        }
        Ok(code)
    }
}

async fn send_rollback(
    client: &Client,
    request: &RollbackStackRequest,
    consent: &mut Consent,
) -> Result<RollbackStackResponse, Status> {
    let response = with_consent(client, consent, async |client| {
        client.stacks.rollback_stack(request.clone()).await
    })
    .await?;
    Ok(response.into_inner())
}

/// Returns whether to look for problems with ports. After a deploy that has changed nothing, that
/// is not worth a remote round trip.
fn checks_ports(client: &Client, deployed: &DeployStackResponse) -> bool {
    !client.is_remote || !is_unchanged(deployed)
}

/// Returns whether the deploy neither created nor updated a service.
pub(super) fn is_unchanged(deployed: &DeployStackResponse) -> bool {
    deployed.created.is_empty() && deployed.updated.is_empty()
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
