//! Submits a deploy, and asks every question before it takes effect.

use std::io::IsTerminal;

use anyhow::bail;
use shoal_deploy::{DeployError, DeployOptions, DeployState, deploy, plan};
use shoal_proto::api::consequence::Consent;
use shoal_proto::v1::{DeployStackResponse, StackPlan, StackSpec};
use tonic::Code;

use super::Prepared;
use crate::client::Client;
use crate::command::stack::files::LoadedStack;
use crate::command::stack::project_source::report;
use crate::command::stack::saved_tags::SavedTags;
use crate::ui::waits::Interruptible;
use crate::ui::{confirm, consent, output};

/// A deploy whose images are built, and the user's answers so far.
pub(super) struct Submission<'a> {
    client: &'a Client,
    loaded: &'a LoadedStack,
    state: DeployState,
    options: DeployOptions,
    consent: Consent,
    /// The images that the built tags had before the build.
    previous_tags: SavedTags,
}

impl<'a> Submission<'a> {
    pub(super) fn new(
        client: &'a Client,
        loaded: &'a LoadedStack,
        prepared: Prepared,
        consent: Consent,
    ) -> Self {
        let Prepared { state, options, previous_tags } = prepared;
        Self { client, loaded, state, options, consent, previous_tags }
    }

    /// On a terminal, asks whether to remove the services that the deploy would orphan. The
    /// question includes the deploy's consequences. With `--yes`, the services are kept.
    pub(super) async fn ask_about_orphans(&mut self) -> anyhow::Result<()> {
        let spec = &self.loaded.stack.spec;
        let may_have_orphans = self.state.service_names().any(|name| !declares(spec, name));
        let can_ask = std::io::stdin().is_terminal() && !confirm::has_yes_flag();
        if !may_have_orphans || !can_ask {
            return Ok(());
        }

        // Only the leader knows which of these services it removes in any case.
        let planned = self.plan().await;
        if planned.as_ref().is_ok_and(|plan| plan.orphaned_services.is_empty()) {
            return Ok(());
        }

        let built_tags = self.previous_tags.restore(self.client).await;
        let plan = planned.map_err(report)?;
        self.options.prune = ask_to_prune(&plan)?;
        self.consent = consent::extended(self.consent, &plan.consequences);
        self.resume(&built_tags).await
    }

    /// Sends the stack to the leader. If the deploy lacks consent, asks and sends it again.
    pub(super) async fn send(mut self) -> anyhow::Result<DeployStackResponse> {
        loop {
            let error = match self.deploy().await {
                Ok(deployed) => return Ok(deployed),
                Err(error) if may_have_committed(&error) => return Err(report(error)),
                Err(error) => error,
            };

            let built_tags = self.previous_tags.restore(self.client).await;
            let DeployError::Rpc(status) = error else { return Err(report(error)) };
            self.consent = consent::ask_after(status, self.consent)?;
            self.resume(&built_tags).await?;
        }
    }

    /// Continues after a question, during which the built images had no tags and the cluster may
    /// have changed.
    async fn resume(&mut self, built_tags: &SavedTags) -> anyhow::Result<()> {
        let name = self.loaded.stack.spec.name.clone();
        self.state = DeployState::fetch(self.client.clone(), name).await?;
        built_tags.restore(self.client).await;
        Ok(())
    }

    async fn plan(&self) -> Result<StackPlan, DeployError> {
        let mut client = self.client.accepting(self.loaded.consent(self.consent, &self.state));
        let mut stack = self.loaded.stack.clone();
        let options = self.options.clone();
        // The deploy prints the notices.
        plan(&mut client, &self.loaded.source, &mut stack, &self.state, options, &drop).await
    }

    async fn deploy(&self) -> Result<DeployStackResponse, DeployError> {
        let mut client = self.client.accepting(self.loaded.consent(self.consent, &self.state));
        let mut stack = self.loaded.stack.clone();
        let options = self.options.clone();
        let source = &self.loaded.source;
        // The uploads and the commit follow the wait for the admission.
        let _interruptible = Interruptible::begin();
        deploy(&mut client, source, &mut stack, &self.state, options, &output::note).await
    }
}

/// Returns whether the project has the service with this full name, even in an inactive profile.
fn declares(spec: &StackSpec, name: &str) -> bool {
    let mut services = spec.services.iter().filter_map(|service| service.spec.as_ref());
    services.any(|service| service.name == name)
        || spec.inactive.iter().any(|inactive| inactive == name)
}

/// Returns whether the deploy may have been made although its response was lost.
fn may_have_committed(error: &DeployError) -> bool {
    let DeployError::Rpc(status) = error else { return false };
    matches!(
        status.code(),
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown
    )
}

/// Asks whether to make the planned deploy. Returns whether to remove its orphans.
fn ask_to_prune(plan: &StackPlan) -> anyhow::Result<bool> {
    consent::list(&plan.consequences);
    let names = plan.orphaned_services.join(", ");
    output::note(format!("Services in this stack but not in the compose file: {names}."));

    output::note("  y  deploy and remove them");
    output::note("  k  deploy and keep them");
    output::note("  n  cancel and change nothing (default)");

    let question = "Continue? [y/k/N]";
    match confirm::read_answer(question)?.as_str() {
        "y" | "yes" => Ok(true),
        "k" | "keep" => Ok(false),
        _ => bail!("canceled"),
    }
}
