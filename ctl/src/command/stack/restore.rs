//! Implements `ctl stack restore`. The leader runs the restore, so it outlives this process.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{bail, ensure};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use shoal_proto::Timestamp;
use shoal_proto::api::consequence::Consent;
use shoal_proto::v1::{
    GetStackRequest, GetStackRestoreRequest, RestoreStackRequest, RestoredVolume, StackRestore,
    StackRestoreState,
};

use crate::cli::accept::AcceptFlag;
use crate::cli::timeout::TimeoutFlag;
use crate::client::Client;
use crate::stream_resume::with_retry;
use crate::ui::consent::with_consent;
use crate::ui::rollout_progress::{WaitOptions, awaited, watch_rollout};
use crate::ui::{closed_ports, confirm, output, time};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Options for `ctl stack restore`.
#[derive(Debug, Args)]
#[command(
    after_help = "The stack keeps running until all data is downloaded. Replaced data is kept as \
                        stale copies.\n\nExamples:\n  ctl stack restore shop\n  ctl stack restore shop --at 6h\n  \
                        ctl stack restore shop --at 2026-01-31T12:00:00 --dry-run\n  ctl stack restore shop --keep-data"
)]
pub(crate) struct Restore {
    /// Stack name. The stack may have been removed
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    stack: String,
    /// Return to this timestamp, or to this long ago: exactly within a restore window that "ctl
    /// status" shows, or else to the newest backup up to then [default: the latest backup, or the end
    /// of a lost database's log]
    #[arg(long, value_name = "TIME", value_parser = time::parse)]
    at: Option<Timestamp>,
    /// Use the backup with this ID, as "ctl backup ls" shows it
    #[arg(long, value_name = "ID", conflicts_with = "at", value_parser = NonEmptyStringValueParser::new())]
    backup: Option<String>,
    /// Put the volumes whose node is gone on this node [default: the least busy suitable node]
    #[arg(long)]
    node: Option<String>,
    /// Restore only the revision and the Git source, and start them on the present data
    #[arg(long, conflicts_with = "node")]
    keep_data: bool,
    /// Show what would be restored, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Do not prompt before replacing the stack's data
    #[arg(short, long)]
    force: bool,
    /// Exit immediately instead of waiting for the data and the services
    #[arg(short, long)]
    detach: bool,
    #[command(flatten)]
    timeout: TimeoutFlag,
    #[command(flatten)]
    accept: AcceptFlag,
}

impl Restore {
    pub(super) async fn run(self, client: &mut Client) -> anyhow::Result<ExitCode> {
        let mut request = RestoreStackRequest {
            stack: self.stack.clone(),
            at: self.at,
            backup: self.backup.unwrap_or_default(),
            node: self.node.unwrap_or_default(),
            dry_run: self.dry_run || !self.force,
            keep_data: self.keep_data,
        };
        let mut consent = self.accept.consent();
        let mut restore = request_restore(client, &request, &mut consent).await?;
        print_plan(&restore)?;
        if self.dry_run {
            return Ok(ExitCode::SUCCESS);
        }

        if !self.force {
            output::note(match self.keep_data {
                true => "The stack will start with this revision on its present data.",
                false => {
                    "The stack will restart on this data. The present data is kept as stale copies."
                }
            });
            confirm::accept(&format!("restore stack {}", self.stack), false)?;
            pin(&mut request, &restore);
            request.dry_run = false;
            let previewed = restore.warnings;
            restore = request_restore(client, &request, &mut consent).await?;
            print_new_warnings(&restore, &previewed);
        }

        if self.detach {
            output::line(format!("Restoring stack {}", self.stack))?;
            return Ok(ExitCode::SUCCESS);
        }
        self.timeout.limit(wait(client, restore, self.keep_data)).await
    }
}

/// Makes `request` select what `plan` shows, even if a backup ends during the prompt.
fn pin(request: &mut RestoreStackRequest, plan: &StackRestore) {
    // A backup ID would turn the replay of the log off.
    if plan.exact_time.is_none() {
        request.at = plan.backed_up_at.filter(|_| plan.backup.is_empty());
        request.backup.clone_from(&plan.backup);
    }
}

/// Waits until the data is replaced and the services run.
async fn wait(
    client: &mut Client,
    restore: StackRestore,
    keeps_data: bool,
) -> anyhow::Result<ExitCode> {
    let committed = tokio::select! {
        committed = wait_for_commit(client, restore.clone()) => committed?,
        _ = tokio::signal::ctrl_c() => bail!("interrupted; the restore continues{}", cancel_hint(&restore)),
    };
    print_new_warnings(&committed, &restore.warnings);
    ensure!(
        committed.missing_data.is_empty(),
        "stack {} was restored, but services wait for data that the backup lacks:\n  {}",
        committed.stack,
        committed.missing_data.join("\n  ")
    );
    wait_for_start(client, &committed, keeps_data).await
}

async fn request_restore(
    client: &Client,
    request: &RestoreStackRequest,
    consent: &mut Consent,
) -> anyhow::Result<StackRestore> {
    let response = with_consent(client, consent, async |client| {
        client.stacks.restore_stack(request.clone()).await
    })
    .await?;
    Ok(response.into_inner().restore.unwrap_or_default())
}

fn print_plan(restore: &StackRestore) -> anyhow::Result<()> {
    let taken = restore.backed_up_at.as_ref();
    let when = format!("{} ({})", time::ago(taken).to_lowercase(), time::format_go(taken));
    if let Some(exact) = &restore.exact_time {
        let (at, age) = (time::exact(Some(exact)), time::relative(exact));
        output::line(format!("Stack {} as of {at} ({age}):", restore.stack))?;
    } else if restore.backup.is_empty() {
        output::line(format!("Snapshots of {}, the newest taken {when}:", restore.stack))?;
    } else {
        output::line(format!("Backup {:.12} of {}, taken {when}:", restore.backup, restore.stack))?;
    }

    let has_exact_revision = restore.exact_time.is_some() && restore.revision > 0;
    if has_exact_revision || !restore.backup.is_empty() {
        output::line(format!("  revision {}: {}", restore.revision, restore.changes))?;
    }
    for volume in &restore.volumes {
        let RestoredVolume { name, snapshot, node, .. } = volume;
        // Without a replay, all volumes have the time of the backup.
        let data_time = match restore.exact_time.and(volume.data_time) {
            Some(at) if volume.replayed => {
                format!(", with the log replayed to {}", time::exact(Some(&at)))
            }
            Some(at) => format!(", taken {}", time::exact(Some(&Timestamp { nanos: 0, ..at }))),
            None => String::new(),
        };
        output::line(format!("  {name}: snapshot {snapshot:.8} on {node}{data_time}"))?;
    }
    output::warnings(&restore.warnings);
    Ok(())
}

/// Prints the warnings of `restore` that are not among those already `shown`.
fn print_new_warnings(restore: &StackRestore, shown: &[String]) {
    let mut warnings = restore.warnings.clone();
    warnings.retain(|warning| !shown.contains(warning));
    output::warnings(&warnings);
}

fn cancel_hint(restore: &StackRestore) -> String {
    let volume = restore.volumes.last().map(|volume| &volume.name);
    volume.map(|name| format!(" unless you run \"ctl volume cancel {name}\"")).unwrap_or_default()
}

async fn wait_for_commit(
    client: &mut Client,
    mut restore: StackRestore,
) -> anyhow::Result<StackRestore> {
    let id = restore.id.clone();
    let name = restore.stack.clone();
    let request = GetStackRestoreRequest { stack: name.clone() };
    let mut shown = None;

    loop {
        match restore.state() {
            StackRestoreState::Committed => return Ok(restore),
            StackRestoreState::Failed if !restore.cancellation.is_empty() => {
                bail!("the restore of {name} was {}; no data was changed", restore.cancellation)
            }
            StackRestoreState::Failed => {
                bail!("the restore of {name} failed, and no data was changed: {}", restore.error)
            }
            state if shown == Some(state) => {}
            StackRestoreState::Stopping => output::note(format_args!("Stopping {name}")),
            _ if restore.volumes.is_empty() => {}
            _ => output::note("Downloading and loading the data"),
        }
        shown = Some(restore.state());

        tokio::time::sleep(POLL_INTERVAL).await;
        let get = async || client.stacks.get_stack_restore(request.clone()).await;
        restore = with_retry(get).await?.into_inner().restore.unwrap_or_default();
        ensure!(restore.id == id, "another restore of {name} has started");
    }
}

async fn wait_for_start(
    client: &mut Client,
    restore: &StackRestore,
    keeps_data: bool,
) -> anyhow::Result<ExitCode> {
    let name = &restore.stack;
    let data = if keeps_data { "its present data" } else { "the restored data" };
    let restored = if keeps_data { "revision" } else { "data" };
    output::note(format_args!("Starting {name} on {data}"));

    let get = async || client.stacks.get_stack(GetStackRequest { stack: name.clone() }).await;
    let found = with_retry(get).await?.into_inner();
    let rollout = found.stack.as_ref().and_then(|stack| stack.rollout.as_ref());
    let Some(rollout) = rollout.filter(|rollout| rollout.number == restore.rollout) else {
        bail!("the {restored} was restored, but another request has changed {name} since");
    };

    let services = found.services.iter().filter(|service| !service.removing);
    let services = services.map(|service| awaited(service, rollout.started_at)).collect();
    let code =
        watch_rollout(client, services, found.stack.as_ref(), WaitOptions::default()).await?;
    closed_ports::report_stack(client, name).await;

    let exact_time = restore.exact_time.map(|at| format!(" to {}", time::exact(Some(&at))));
    match code == ExitCode::SUCCESS {
        true => output::line(format!("Restored stack {name}{}", exact_time.unwrap_or_default()))?,
        false => output::note(format_args!(
            "The {restored} was restored, but {name} is not running yet; see \"ctl stack ps {name}\"."
        )),
    }
    Ok(code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn confirmation_pins_the_backup_unless_a_log_is_replayed() {
        let at = Some(Timestamp { seconds: 90, nanos: 5_000 });
        let backed_up_at = Some(Timestamp { seconds: 60, nanos: 0 });
        for (backup, exact_time, expected) in
            [("b1", None, ("b1", None)), ("", None, ("", backed_up_at)), ("b1", at, ("", at))]
        {
            let backup = backup.to_owned();
            let plan = StackRestore { backup, backed_up_at, exact_time, ..StackRestore::default() };
            let mut request = RestoreStackRequest { at, ..RestoreStackRequest::default() };
            pin(&mut request, &plan);
            assert_eq!((request.backup.as_str(), request.at), expected);
        }
    }
}
