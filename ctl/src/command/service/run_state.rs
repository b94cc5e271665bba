//! Implements `ctl service stop` and `start`, and `ctl stack stop`, `start` and `restart`.

use std::process::ExitCode;

use clap::Args;
use shoal_proto::api::consequence::Consent;
use shoal_proto::v1::{
    ConsequenceKind, PlanShutdownRequest, RunState, SetRunStateResponse, SetServiceRunStateRequest,
    SetStackRunStateRequest,
};

use super::wait::{MONITOR_PERIOD, Wait};
use crate::cli::accept::AcceptFlag;
use crate::cli::known_names::refuse_service_operand;
use crate::client::Client;
use crate::ui::batch_errors::Batch;
use crate::ui::consent::{ShutdownPlan, with_consent};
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

/// The flags with which a stop needs no prompt.
#[derive(Debug, Args)]
struct StopConsent {
    /// Do not prompt if routes of other stacks lose their auth service
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    accept: AcceptFlag,
}

impl StopConsent {
    fn consent(&self) -> Consent {
        self.accept.with_force(self.force, &[ConsequenceKind::AuthOutage])
    }
}

/// Options for `ctl service stop`.
#[derive(Debug, Args)]
pub(crate) struct StopServices {
    #[command(flatten)]
    targets: Services,
    #[command(flatten)]
    flags: StopConsent,
}

impl StopServices {
    pub(super) async fn run(self, client: &mut Client) -> anyhow::Result<ExitCode> {
        let Services { services, wait } = self.targets;
        set_services(client, services, RunState::Stopped, self.flags.consent(), &wait).await
    }
}

/// Options for `ctl stack stop`.
#[derive(Debug, Args)]
pub(crate) struct StopStacks {
    #[command(flatten)]
    targets: Stacks,
    #[command(flatten)]
    flags: StopConsent,
}

impl StopStacks {
    pub(crate) async fn run(self, client: &mut Client) -> anyhow::Result<ExitCode> {
        refuse_service_operand(client, "stop", &self.targets.stacks).await?;

        let mut consent = self.flags.consent();
        if self.targets.stacks.len() > 1 {
            let stacks = self.targets.stacks.clone();
            let request = PlanShutdownRequest { stacks, services: Vec::new(), remove: false };
            consent = ShutdownPlan::fetch(client, request, consent).await?.confirm()?;
        }
        self.targets.set_accepting(client, RunState::Stopped, consent).await
    }
}

impl Services {
    pub(super) async fn set(
        self,
        client: &mut Client,
        state: RunState,
    ) -> anyhow::Result<ExitCode> {
        set_services(client, self.services, state, Consent::default(), &self.wait).await
    }
}

impl Stacks {
    pub(crate) async fn set(
        self,
        client: &mut Client,
        state: RunState,
    ) -> anyhow::Result<ExitCode> {
        let verb = if state == RunState::Restarting { "restart" } else { "start" };
        refuse_service_operand(client, verb, &self.stacks).await?;

        self.set_accepting(client, state, Consent::default()).await
    }

    async fn set_accepting(
        self,
        client: &mut Client,
        state: RunState,
        mut consent: Consent,
    ) -> anyhow::Result<ExitCode> {
        let mut outcome = Batch::new();
        let mut awaited = Vec::new();
        for stack in self.stacks {
            let request = SetStackRunStateRequest { stack, state: Some(state.into()) };
            let response = with_consent(client, &mut consent, async |client| {
                client.control.set_stack_run_state(request.clone()).await
            })
            .await;
            if let Some(response) = outcome.value(response) {
                print(response.get_ref(), state)?;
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
    mut consent: Consent,
    wait: &Wait,
) -> anyhow::Result<ExitCode> {
    let request = SetServiceRunStateRequest { services, state: Some(state.into()) };
    let response = with_consent(client, &mut consent, async |client| {
        client.control.set_service_run_state(request.clone()).await
    })
    .await?
    .into_inner();

    print(&response, state)?;
    wait.for_all(client, response.awaited, MONITOR_PERIOD).await
}

fn print(response: &SetRunStateResponse, state: RunState) -> anyhow::Result<()> {
    output::warnings(&response.warnings);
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
