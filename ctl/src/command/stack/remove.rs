//! Implements `ctl stack rm`.

use std::process::ExitCode;
use std::time::SystemTime;

use clap::Args;
use shoal_proto::api::consequence::Consent;
use shoal_proto::v1::{
    ConsequenceKind, PlanShutdownRequest, RemoveStackRequest, RemoveStackResponse, WatchRequest,
};
use tonic::Code;

use super::note_missing_stack;
use super::volumes::StackVolumes;
use crate::cli::accept::AcceptFlag;
use crate::cli::known_names::refuse_service_operand;
use crate::cli::timeout::TimeoutFlag;
use crate::client::Client;
use crate::ui::batch_errors::Batch;
use crate::ui::consent::{ShutdownPlan, with_consent};
use crate::ui::kills::{self, Stopped};
use crate::ui::rollout_progress::wait_for_removal;
use crate::ui::{confirm, output};

/// Options for `ctl stack rm`.
#[derive(Debug, Args)]
pub(crate) struct Remove {
    /// Stack names
    #[arg(required = true)]
    stacks: Vec<String>,
    /// Do not wait for the removal to finish
    #[arg(short, long)]
    detach: bool,
    #[command(flatten)]
    timeout: TimeoutFlag,
    /// Also delete the volumes that the stacks created, including anonymous volumes and their data,
    /// on all nodes
    #[arg(short, long, conflicts_with_all = ["detach", "timeout"])]
    volumes: bool,
    /// Do not prompt before deleting volumes, an auth service that other stacks use, or a stack
    /// whose files or variables exist only in the cluster
    #[arg(short, long)]
    force: bool,
    /// As in Compose; all services of the stack are removed anyway
    #[arg(long, hide = true)]
    remove_orphans: bool,
    #[command(flatten)]
    accept: AcceptFlag,
}

impl Remove {
    pub(super) async fn run(self, client: &mut Client) -> anyhow::Result<ExitCode> {
        refuse_service_operand(client, "rm", &self.stacks).await?;
        let mut consent = self.confirm(client).await?;

        let mut outcome = Batch::new();
        for stack in &self.stacks {
            let volumes = match self.volumes {
                true => Some(StackVolumes::load(client, stack, &[]).await?),
                false => None,
            };

            let started_at = SystemTime::now();
            let request = RemoveStackRequest { stack: stack.clone() };
            let removed = with_consent(client, &mut consent, async |client| {
                client.control.remove_stack(request.clone()).await
            })
            .await;
            let removed = match removed {
                Err(status) if status.code() == Code::NotFound => {
                    note_missing_stack(client, stack, &status.into()).await;
                    continue;
                }
                removed => removed,
            };
            let Some(removed) = outcome.value(removed) else { continue };
            let services = removed.get_ref().services.clone();
            print_removed(stack, removed.into_inner())?;

            if !self.detach {
                let request = WatchRequest { stack: stack.clone(), ..WatchRequest::default() };
                let code = self.timeout.limit(wait_for_removal(client, request)).await?;
                if code != ExitCode::SUCCESS {
                    return Ok(code);
                }
                kills::report(client, Stopped::Services(&services), started_at).await;
            }
            if let Some(volumes) = volumes
                && volumes.remove(client).await? != ExitCode::SUCCESS
            {
                outcome.code = ExitCode::FAILURE;
            }
        }
        Ok(outcome.code)
    }

    /// Returns the consent that the flags give.
    fn consent(&self) -> Consent {
        let forced = [ConsequenceKind::AuthOutage, ConsequenceKind::LostSource];
        let consent = self.accept.with_force(self.force, &forced);
        if self.volumes { consent.with(ConsequenceKind::AnonymousVolume) } else { consent }
    }

    /// Asks one question about all stacks and their volumes. Returns the consent for the removals.
    async fn confirm(&self, client: &mut Client) -> anyhow::Result<Consent> {
        let is_single_request = self.stacks.len() == 1 && !self.volumes;
        if is_single_request {
            return Ok(self.consent());
        }

        let request =
            PlanShutdownRequest { stacks: self.stacks.clone(), services: Vec::new(), remove: true };
        let plan = ShutdownPlan::fetch(client, request, self.consent()).await?;

        let deletes_named_volumes = self.volumes && self.list_volumes(client).await?;
        if deletes_named_volumes && !plan.has_question() {
            let action = format!("delete the volumes of stack {}", self.stacks.join(", "));
            confirm::accept(&action, self.force)?;
        }
        Ok(plan.confirm()?)
    }

    /// Prints the data that `--volumes` deletes. Returns whether it includes named volumes.
    async fn list_volumes(&self, client: &mut Client) -> anyhow::Result<bool> {
        let mut named = Vec::new();
        let mut anonymous = Vec::new();
        for (index, stack) in self.stacks.iter().enumerate() {
            let volumes = StackVolumes::load(client, stack, &self.stacks[..index]).await?;
            let description = volumes.describe(client).await?;
            named.extend(description.named);
            anonymous.extend(description.anonymous);
        }

        let has_named_volumes = !named.is_empty();
        confirm::list("Data to delete", named.into_iter().chain(anonymous));
        Ok(has_named_volumes)
    }
}

fn print_removed(stack: &str, removed: RemoveStackResponse) -> anyhow::Result<()> {
    output::warnings(&removed.warnings);
    if removed.git_source {
        output::line(format!("Removing Git source {stack}"))?;
    }
    for (kind, names) in [
        ("service", removed.services),
        ("secret", removed.secrets),
        ("config", removed.configs),
        ("network", removed.networks),
    ] {
        for name in names {
            output::line(format!("Removing {kind} {name}"))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        remove: Remove,
    }

    #[test]
    fn each_flag_accepts_only_its_own_kinds() {
        for (line, kinds) in [
            ("rm shop", ""),
            ("rm --force shop", "auth-outage,lost-source"),
            ("rm --volumes shop", "anonymous-volume"),
            ("rm --accept lost-source shop", "lost-source"),
        ] {
            let remove = Line::try_parse_from(line.split(' ')).unwrap().remove;
            assert_eq!(remove.consent().to_string(), kinds, "{line}");
        }
    }
}
