//! Implements `ctl service stop` and `start`, and `ctl stack stop`, `start` and `restart`.

use std::process::ExitCode;

use clap::Args;
use shoal_proto::v1::{
    RunState, SetRunStateResponse, SetServiceRunStateRequest, SetStackRunStateRequest,
};

use super::wait::{MONITOR_PERIOD, Wait};
use crate::client::Client;
use crate::command::ingress;
use crate::ui::batch_errors::Batch;
use crate::ui::output;

/// The services to stop or start.
#[derive(Debug, Args)]
pub(crate) struct Services {
    /// Service names or IDs
    #[arg(required = true)]
    services: Vec<String>,
    #[command(flatten)]
    wait: Wait,
}

/// The stacks to stop, start or restart.
#[derive(Debug, Args)]
pub(crate) struct Stacks {
    /// Stack names
    #[arg(required = true)]
    stacks: Vec<String>,
    #[command(flatten)]
    wait: Wait,
}

impl Services {
    pub(super) async fn stop(self, client: &mut Client, force: bool) -> anyhow::Result<ExitCode> {
        ingress::confirm_auth_loss(client, &[], &self.services, force).await?;
        self.set(client, RunState::Stopped).await
    }

    pub(super) async fn set(
        self,
        client: &mut Client,
        state: RunState,
    ) -> anyhow::Result<ExitCode> {
        set_services(client, self.services, state, &self.wait).await
    }
}

impl Stacks {
    pub(crate) async fn stop(self, client: &mut Client, force: bool) -> anyhow::Result<ExitCode> {
        ingress::confirm_auth_loss(client, &self.stacks, &[], force).await?;
        self.set(client, RunState::Stopped).await
    }

    pub(crate) async fn set(
        self,
        client: &mut Client,
        state: RunState,
    ) -> anyhow::Result<ExitCode> {
        let (mut outcome, mut awaited) = (Batch::new(), Vec::new());
        for stack in self.stacks {
            let request = SetStackRunStateRequest { stack, state: Some(state.into()) };
            if let Some(response) = outcome.value(client.control.set_stack_run_state(request).await)
            {
                print(client, response.get_ref(), state).await?;
                awaited.extend(response.into_inner().awaited);
            }
        }
        if awaited.is_empty() {
            return Ok(outcome.code);
        }
        let code = self.wait.for_all(client, awaited, MONITOR_PERIOD).await?;
        Ok(if code == ExitCode::SUCCESS { outcome.code } else { code })
    }
}

/// Puts `services` in `state` and waits for their tasks.
pub(super) async fn set_services(
    client: &mut Client,
    services: Vec<String>,
    state: RunState,
    wait: &Wait,
) -> anyhow::Result<ExitCode> {
    let request = SetServiceRunStateRequest { services, state: Some(state.into()) };
    let response = client.control.set_service_run_state(request).await?.into_inner();
    print(client, &response, state).await?;
    wait.for_all(client, response.awaited, MONITOR_PERIOD).await
}

async fn print(
    client: &mut Client,
    response: &SetRunStateResponse,
    state: RunState,
) -> anyhow::Result<()> {
    output::warnings(&response.warnings);
    if state == RunState::Stopped {
        let names: Vec<String> =
            response.awaited.iter().map(|service| service.name.clone()).collect();
        ingress::report_lost_auth(client, &names).await;
    }
    let verb = match state {
        RunState::Started => "Starting",
        RunState::Stopped => "Stopping",
        RunState::Restarting => "Restarting",
    };
    for service in &response.awaited {
        output::line(format!("{verb} service {}", service.name))?;
    }
    Ok(())
}
