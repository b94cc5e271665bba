//! Implements `ctl stack rm`.

mod rounds;

use std::process::ExitCode;
use std::time::SystemTime;

use clap::Args;
use shoal_proto::api::consequence::Consent;
use shoal_proto::v1::{
    ConsequenceKind, ListStacksRequest, PlanShutdownRequest, RemoveStackRequest,
    RemoveStackResponse, StackSpec, WatchRequest,
};
use tonic::{Code, Status};

use super::note_missing_stack;
use super::volumes::StackVolumes;
use crate::cli::accept::AcceptFlag;
use crate::cli::known_names::refuse_service_operand;
use crate::cli::timeout::TimeoutFlag;
use crate::client::Client;
use crate::ui::batch_errors::{Batch, concurrently};
use crate::ui::consent::{ShutdownPlan, with_consent};
use crate::ui::kills::{self, Stopped};
use crate::ui::rollout_progress::{until_interrupted, wait_for_removal};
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

/// A stack whose removal has been requested.
struct Removal {
    stack: String,
    services: Vec<String>,
    /// The volumes to delete once the stack is gone.
    volumes: Option<StackVolumes>,
}

impl Removal {
    /// Waits until the stack is gone, and deletes its volumes. Returns the exit code for the volumes.
    async fn finish(self, client: &Client) -> anyhow::Result<ExitCode> {
        wait_for_removal(client, WatchRequest { stack: self.stack, ..Default::default() }).await?;
        match self.volumes {
            Some(volumes) => volumes.remove(&mut client.clone()).await,
            None => Ok(ExitCode::SUCCESS),
        }
    }
}

impl Remove {
    pub(super) async fn run(self, client: &mut Client) -> anyhow::Result<ExitCode> {
        refuse_service_operand(client, "rm", &self.stacks).await?;
        let mut consent = self.confirm(client).await?;

        let mut outcome = Batch::new();
        let mut remaining = self.stacks.as_slice();
        while !remaining.is_empty() {
            let needs_specs = self.volumes || (remaining.len() > 1 && !self.detach);
            let specs = if needs_specs { deployed_specs(client).await? } else { Vec::new() };
            let (round, later) = remaining.split_at(rounds::first_size(&specs, remaining));
            remaining = later;

            let started_at = SystemTime::now();
            let removals = self.request(client, &specs, round, &mut consent, &mut outcome).await?;
            if self.detach || removals.is_empty() {
                continue;
            }

            let services: Vec<String> =
                removals.iter().flat_map(|removal| removal.services.clone()).collect();
            let code = self.finish(client, removals, &mut outcome).await?;
            if code != ExitCode::SUCCESS {
                return Ok(code);
            }
            kills::report(client, Stopped::Services(&services), started_at).await;
        }
        Ok(outcome.code)
    }

    /// Requests the removal of each of `stacks`. Returns the removals that have begun.
    async fn request(
        &self,
        client: &mut Client,
        specs: &[StackSpec],
        stacks: &[String],
        consent: &mut Consent,
        outcome: &mut Batch,
    ) -> anyhow::Result<Vec<Removal>> {
        // An error between two requests would leave the volumes of the removed stacks behind.
        let mut all_volumes = Vec::new();
        for stack in stacks {
            all_volumes.push(match self.volumes {
                true => Some(StackVolumes::load(client, specs, stack, &[]).await?),
                false => None,
            });
        }

        let mut removals = Vec::new();
        for (stack, volumes) in stacks.iter().zip(all_volumes) {
            let request = RemoveStackRequest { stack: stack.clone() };
            let removed = with_consent(client, consent, async |client| {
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
            removals.push(Removal { stack: stack.clone(), services, volumes });
        }
        Ok(removals)
    }

    /// Finishes all `removals` concurrently. Returns the exit code of the wait.
    async fn finish(
        &self,
        client: &Client,
        removals: Vec<Removal>,
        outcome: &mut Batch,
    ) -> anyhow::Result<ExitCode> {
        let finish = |removal: Removal| removal.finish(client);
        let finished = concurrently(removals, finish, |result| {
            if result? != ExitCode::SUCCESS {
                outcome.code = ExitCode::FAILURE;
            }
            Ok(())
        });
        let code = self.timeout.limit(until_interrupted(finished)).await;

        let is_complete = code.as_ref().is_ok_and(|code| *code == ExitCode::SUCCESS);
        if self.volumes && !is_complete {
            output::note(
                "warning: stacks that were still stopping keep their volumes; list them with \
                 \"ctl volume ls --all-nodes\"",
            );
        }
        code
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
        let specs = deployed_specs(client).await?;
        for (index, stack) in self.stacks.iter().enumerate() {
            let volumes = StackVolumes::load(client, &specs, stack, &self.stacks[..index]).await?;
            let description = volumes.describe(client).await?;
            named.extend(description.named);
            anonymous.extend(description.anonymous);
        }

        let has_named_volumes = !named.is_empty();
        confirm::list("Data to delete", named.into_iter().chain(anonymous));
        Ok(has_named_volumes)
    }
}

/// Returns the specs of all stacks.
async fn deployed_specs(client: &Client) -> Result<Vec<StackSpec>, Status> {
    let stacks = client.list(ListStacksRequest::default()).await?;
    Ok(stacks.into_iter().filter_map(|summary| summary.stack?.spec).collect())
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
