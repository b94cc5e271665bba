//! Flags that control how commands wait for a service to converge.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use shoal_proto::units::duration;
use shoal_proto::v1::{AwaitedService, Service};

use crate::client::Client;
use crate::ui::closed_ports;
use crate::ui::rollout_progress::{WaitOptions, awaited, wait_for_rollout};

/// How long new tasks must keep running, so that an immediate crash is not reported as success.
pub(crate) const MONITOR_PERIOD: Duration = Duration::from_secs(1);

/// The `--detach`, `--timeout` and `--quiet` flags.
#[derive(Debug, Args)]
pub(super) struct Wait {
    /// Exit immediately instead of waiting for the service to converge
    #[arg(short, long)]
    detach: bool,
    /// Maximum time to wait, without holds and the grace periods of replaced tasks; 0 waits
    /// indefinitely
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = duration::parse)]
    timeout: Duration,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
}

impl Wait {
    /// Waits until the just-updated `service` has converged and its tasks have run for `monitor`.
    pub(super) async fn for_service(
        &self,
        client: &mut Client,
        service: Service,
        monitor: Duration,
    ) -> anyhow::Result<ExitCode> {
        self.for_services(client, &[service], monitor).await
    }

    /// Waits like [`Self::for_service`], for all `changed` services at once.
    pub(super) async fn for_services(
        &self,
        client: &mut Client,
        changed: &[Service],
        monitor: Duration,
    ) -> anyhow::Result<ExitCode> {
        let since = |service: &Service| service.meta.as_ref().and_then(|meta| meta.updated_at);
        let services = changed.iter().map(|service| awaited(service, since(service))).collect();
        if changed.iter().all(|service| service.spec().ports.is_empty()) {
            return self.converge(client, services, monitor).await;
        }
        self.for_all(client, services, monitor).await
    }

    /// Waits until all `services` have converged and their tasks have run for `monitor`, and reports
    /// their closed ports.
    pub(super) async fn for_all(
        &self,
        client: &mut Client,
        services: Vec<AwaitedService>,
        monitor: Duration,
    ) -> anyhow::Result<ExitCode> {
        let code = self.converge(client, services.clone(), monitor).await?;
        if code == ExitCode::SUCCESS {
            let started = services.iter().filter(|service| !service.stopped);
            let names: Vec<&str> = started.map(|service| service.name.as_str()).collect();
            closed_ports::report(client, &names).await;
        }
        Ok(code)
    }

    async fn converge(
        &self,
        client: &mut Client,
        services: Vec<AwaitedService>,
        monitor: Duration,
    ) -> anyhow::Result<ExitCode> {
        if self.detach {
            return Ok(ExitCode::SUCCESS);
        }
        let timeout = (!self.timeout.is_zero()).then_some(self.timeout);
        let options = WaitOptions { timeout, monitor, quiet: self.quiet };
        wait_for_rollout(client, services, options).await
    }
}
