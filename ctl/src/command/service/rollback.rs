//! Implements `ctl service rollback`.

use std::process::ExitCode;

use anyhow::bail;
use clap::Args;
use shoal_proto::api::consequence::Consent;
use shoal_proto::v1::{RollbackServiceRequest, RollbackServiceResponse};
use tonic::Status;

use super::wait::{MONITOR_PERIOD, Wait};
use crate::cli::accept::AcceptFlag;
use crate::cli::secret_choice::{self, RollbackSecrets};
use crate::client::Client;
use crate::ui::consent::with_consent;
use crate::ui::output;

/// Revert a service to its previous revision and wait for it to converge.
#[derive(Debug, Args)]
#[command(after_help = "The number of replicas stays, unless it would add writers to a volume.\n\
         \"ctl service history\" shows the revisions.\n\
         \n\
         Examples:\n  ctl service rollback web\n  ctl service rollback --to 3 web")]
pub(crate) struct Rollback {
    /// Revision to roll back to [default: the previous revision]
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    to: Option<u64>,
    #[command(flatten)]
    secrets: RollbackSecrets,
    #[command(flatten)]
    accept: AcceptFlag,
    #[command(flatten)]
    wait: Wait,
    /// Service name or ID
    service: String,
}

pub(super) async fn run(client: &mut Client, args: Rollback) -> anyhow::Result<ExitCode> {
    roll_back(client, args.service, args.to, &args.secrets, args.accept.consent(), &args.wait).await
}

/// Rolls a service back to revision `to`, or to the previous revision if it is `None`.
pub(super) async fn roll_back(
    client: &mut Client,
    service: String,
    to: Option<u64>,
    secrets: &RollbackSecrets,
    mut consent: Consent,
    wait: &Wait,
) -> anyhow::Result<ExitCode> {
    let mut request = RollbackServiceRequest {
        service: service.clone(),
        revision: to.unwrap_or_default(),
        secrets: secrets.choice().into(),
    };
    let response = match send(client, &request, &mut consent).await {
        Ok(response) => response,
        Err(status) => {
            let (revision, choice) = secret_choice::ask(status)?;
            request.revision = revision;
            request.secrets = choice.into();
            send(client, &request, &mut consent).await?
        }
    };

    output::warnings(&response.warnings);
    let Some(changed) = response.service else {
        bail!("service {service} was removed during the rollback");
    };
    output::line(match response.unchanged {
        true => format!("{service} already matches revision {}", response.revision),
        false => format!("{service} is rolling back to revision {}", response.revision),
    })?;
    wait.for_service(client, changed, MONITOR_PERIOD).await
}

async fn send(
    client: &Client,
    request: &RollbackServiceRequest,
    consent: &mut Consent,
) -> Result<RollbackServiceResponse, Status> {
    let response = with_consent(client, consent, async |client| {
        client.control.rollback_service(request.clone()).await
    })
    .await?;
    Ok(response.into_inner())
}
