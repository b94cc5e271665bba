//! Implements `ctl service scale`.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;
use clap::Args;
use shoal_proto::v1::{ConsequenceKind, PlanShutdownRequest, ScaleServiceRequest};

use super::wait::Wait;
use crate::cli::accept::AcceptFlag;
use crate::cli::volume_replicas::VolumeReplicasFlag;
use crate::client::Client;
use crate::ui::consent::{ShutdownPlan, with_consent};
use crate::ui::output;

/// Set the replica count of services, or the completion count of replicated jobs, and wait for them
/// to converge.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  ctl service scale web=5\n  ctl service scale web=5 worker=0")]
pub(crate) struct Scale {
    /// Services and their new replica counts
    #[arg(required = true, value_name = "SERVICE=REPLICAS", value_parser = replicas)]
    services: Vec<(String, u64)>,
    /// Do not prompt if routes of other stacks lose their auth service
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    accept: AcceptFlag,
    #[command(flatten)]
    volume_replicas: VolumeReplicasFlag,
    #[command(flatten)]
    wait: Wait,
}

fn replicas(text: &str) -> Result<(String, u64), String> {
    let invalid = || format!("{text:?} is not SERVICE=REPLICAS");
    let (service, replicas) = text.split_once('=').ok_or_else(invalid)?;
    Ok((service.to_owned(), replicas.parse().map_err(|_| invalid())?))
}

pub(super) async fn run(client: &mut Client, args: Scale) -> anyhow::Result<ExitCode> {
    let mut consent = args.accept.with_force(args.force, &[ConsequenceKind::AuthOutage]);
    let emptied = args.services.iter().filter(|(_, replicas)| *replicas == 0);
    let emptied: Vec<String> = emptied.map(|(service, _)| service.clone()).collect();
    if args.services.len() > 1 && !emptied.is_empty() {
        let request = PlanShutdownRequest { stacks: Vec::new(), services: emptied, remove: false };
        consent = ShutdownPlan::fetch(client, request, consent).await?.confirm()?;
    }

    let mut scaled = Vec::new();
    let volume_replicas = args.volume_replicas.choice().into();
    for (service, replicas) in args.services {
        let request = ScaleServiceRequest {
            service: service.clone(),
            replicas: Some(replicas),
            volume_replicas,
        };
        let response = with_consent(client, &mut consent, async |client| {
            client.control.scale_service(request.clone()).await
        })
        .await?
        .into_inner();
        output::warnings(&response.warnings);
        let Some(changed) = response.service else {
            bail!("service {service} was removed while it was being scaled");
        };
        output::line(format!("{service} scaled to {replicas}"))?;
        scaled.push(changed);
    }

    args.wait.for_services(client, &scaled, Duration::ZERO).await
}
