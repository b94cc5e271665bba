//! Implements `ctl service rm`.

use std::convert::identity;
use std::process::ExitCode;
use std::time::SystemTime;

use clap::Args;
use shoal_proto::v1::{ConsequenceKind, PlanShutdownRequest, RemoveServiceRequest, WatchRequest};

use crate::cli::accept::AcceptFlag;
use crate::cli::timeout::TimeoutFlag;
use crate::client::Client;
use crate::ui::batch_errors::{Batch, concurrently};
use crate::ui::consent::{ShutdownPlan, with_consent};
use crate::ui::kills::{self, Stopped};
use crate::ui::output;
use crate::ui::rollout_progress::{until_interrupted, wait_for_removal};

/// Options for `ctl service rm`.
#[derive(Debug, Args)]
pub(crate) struct Remove {
    /// Service names or IDs
    #[arg(required = true)]
    services: Vec<String>,
    /// Do not wait for the removal to finish
    #[arg(short, long)]
    detach: bool,
    #[command(flatten)]
    timeout: TimeoutFlag,
    /// Do not prompt if routes of other stacks lose their auth service
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    accept: AcceptFlag,
}

/// Removes the services concurrently and waits unless `detach` is set. Their names, secrets and
/// networks stay in use until removal finishes.
pub(super) async fn run(client: &mut Client, args: Remove) -> anyhow::Result<ExitCode> {
    let mut consent = args.accept.with_force(args.force, &[ConsequenceKind::AuthOutage]);
    if args.services.len() > 1 {
        let services = args.services.clone();
        let request = PlanShutdownRequest { stacks: Vec::new(), services, remove: true };
        consent = ShutdownPlan::fetch(client, request, consent).await?.confirm()?;
    }

    let started_at = SystemTime::now();
    let mut outcome = Batch::new();
    let mut removing = Vec::new();
    for service in &args.services {
        let request = RemoveServiceRequest { service: service.clone() };
        let removed = with_consent(client, &mut consent, async |client| {
            client.control.remove_service(request.clone()).await
        })
        .await;
        if let Some(removed) = outcome.value(removed) {
            output::warnings(&removed.get_ref().warnings);
            output::line(service)?;
            removing.push(removed.into_inner().id);
        }
    }
    if args.detach {
        return Ok(outcome.code);
    }

    let wait = |service| wait_for_removal(client, WatchRequest { service, ..Default::default() });
    let code =
        args.timeout.limit(until_interrupted(concurrently(removing, wait, identity))).await?;
    if code != ExitCode::SUCCESS {
        return Ok(code);
    }
    kills::report(client, Stopped::Services(&args.services), started_at).await;
    Ok(outcome.code)
}
