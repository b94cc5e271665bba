//! Implements `ctl stack clone` and `ctl stack promote`.

use std::process::ExitCode;

use anyhow::anyhow;
use clap::Args;
use shoal_proto::Timestamp;
use shoal_proto::v1::{
    CloneStackRequest, PromoteStackRequest, VolumeOperationRequest, VolumeOperationStatus,
};

use super::rollout::WaitArgs;
use crate::cli::accept::AcceptFlag;
use crate::client::Client;
use crate::command::volume::operation;
use crate::stream_resume::with_retry;
use crate::ui::consent::with_consent;
use crate::ui::{output, time};

const AFTER_HELP: &str = "\
The clone has its own volumes and networks. It has no published ports, host names, container names,
fixed addresses, host sockets, backups or active schedules, and it mounts host paths and network
volumes read-only. These overrides also apply to later deploys and updates. To publish a port or host
name that the original does not have, give the service the label shoal.clone.publish=NEW.
The clone makes no outbound connections, except from services with the label
shoal.clone.outbound=NEW.

Examples:
  ctl stack clone shop staging
  ctl stack clone shop yesterday --at 24h --start";

const PROMOTE_HELP: &str = "\
This command deploys no release. To deploy in production what you have tested in staging, run:
  ctl stack source update shop --follow staging";

/// Make an isolated copy of a stack and its data, from live data or from a backup.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct CloneArgs {
    /// Stack to copy
    stack: String,
    /// Name of the new stack
    new: String,
    /// Copy the latest backup instead of the live data
    #[arg(long)]
    from_backup: bool,
    /// Copy the data of a time, such as 2026-03-01T12:00:05 or 24h (ago): exactly within a restore
    /// window that "ctl status" shows, or else from the latest backup up to then
    #[arg(long, value_name = "TIME", value_parser = time::parse)]
    at: Option<Timestamp>,
    /// Copy the backup with this ID; see "ctl backup ls"
    #[arg(long, value_name = "ID", conflicts_with = "at")]
    backup: Option<String>,
    /// Start the services, although they have the original's secrets
    #[arg(long)]
    start: bool,
    #[command(flatten)]
    accept: AcceptFlag,
    #[command(flatten)]
    wait: WaitArgs,
}

impl CloneArgs {
    pub(super) async fn run(self, client: &mut Client) -> anyhow::Result<ExitCode> {
        let Self { stack, new, at, start, wait, .. } = self;
        let request = CloneStackRequest {
            stack: stack.clone(),
            name: new.clone(),
            from_backup: self.from_backup || self.backup.is_some(),
            at,
            backup_id: self.backup.unwrap_or_default(),
            start,
        };
        let mut consent = self.accept.consent();
        let cloned = with_consent(client, &mut consent, async |client| {
            client.stacks.clone_stack(request.clone()).await
        })
        .await?
        .into_inner();
        let deployed = cloned.deployed.unwrap_or_default();

        let data = match (&cloned.exact_time, &cloned.backup_time) {
            (Some(exact), _) => format!("its data as of {}", time::exact(Some(exact))),
            (None, Some(taken)) => {
                format!("the backup taken {}", time::ago(Some(taken)).to_lowercase())
            }
            (None, None) => "its live data".to_owned(),
        };
        output::line(format!("Cloning {stack} to {new} from {data}"))?;
        print_list("Changes", &deployed.notes)?;
        print_list(&format!("Secrets shared with {stack}"), &cloned.shared_secrets)?;
        output::line(format!("Environment variables and configs are also those of {stack}."))?;
        output::warnings(&deployed.warnings);

        if wait.is_detached() {
            return Ok(ExitCode::SUCCESS);
        }
        for operation_id in cloned.operation_ids {
            let request = VolumeOperationRequest { operation_id };
            let get = async || client.control.get_volume_operation(request.clone()).await;
            let status = with_retry(get).await?.into_inner();
            let ended = operation::follow(client, status, None).await.map_err(|error| {
                anyhow!("{error:#}; remove the incomplete clone with \"ctl stack rm -v {new}\"")
            })?;
            print_replays(&ended)?;
        }

        if start {
            return wait.wait(client, &deployed).await;
        }
        output::line(format!("Stack {new} is stopped. Start it with \"ctl stack start {new}\"."))?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Options for `ctl stack promote`.
#[derive(Debug, Args)]
#[command(after_help = PROMOTE_HELP)]
pub(crate) struct Promote {
    /// Name of the clone
    stack: String,
    #[command(flatten)]
    accept: AcceptFlag,
}

impl Promote {
    pub(super) async fn run(self, client: &Client) -> anyhow::Result<ExitCode> {
        let request = PromoteStackRequest { stack: self.stack.clone() };
        let mut consent = self.accept.consent();
        let promoted = with_consent(client, &mut consent, async |client| {
            client.stacks.promote_stack(request.clone()).await
        })
        .await?;

        output::line(format!("Stack {} is no longer a clone.", self.stack))?;
        promoted.get_ref().notes.iter().for_each(output::note);
        Ok(ExitCode::SUCCESS)
    }
}

/// Prints the time to which an operation has replayed the log of each database.
fn print_replays(ended: &VolumeOperationStatus) -> anyhow::Result<()> {
    for name in &ended.volumes {
        let result = ended.operation.as_ref().and_then(|operation| operation.result(name));
        let Some(result) = result.filter(|result| result.replayed_until.is_some()) else {
            continue;
        };
        let until = time::exact(result.replayed_until.as_ref());
        output::line(format!("Replayed the log of {name} to {until}"))?;
        output::warnings(&result.warnings);
    }
    Ok(())
}

fn print_list(title: &str, items: &[String]) -> anyhow::Result<()> {
    output::line(format!("{title}:{}", if items.is_empty() { " none" } else { "" }))?;
    items.iter().try_for_each(|item| output::line(format!("  {item}")))
}
