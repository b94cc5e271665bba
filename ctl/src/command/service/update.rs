//! Implements `ctl service update` and `ctl service restart`.

use std::process::ExitCode;

use anyhow::{bail, ensure};
use clap::Args;
use shoal_proto::api::consequence::Consent;
use shoal_proto::v1::{
    GetServiceRequest, ListNetworksRequest, RunState, Service, ServiceSpec, UpdateServiceRequest,
    UpdateServiceResponse,
};
use tonic::{Code, Status};

use super::options::{Networks, Options, ShellWords};
use super::update_rm_flags::Removals;
use super::wait::{MONITOR_PERIOD, Wait};
use super::{mode, rollback, run_state};
use crate::cli::accept::AcceptFlag;
use crate::client::Client;
use crate::ui::consent::with_consent;
use crate::ui::output;

/// How often an update is sent if other changes keep coming first.
const MAX_ATTEMPTS: u32 = 5;

/// Update a service and wait for it to converge.
#[derive(Debug, Args)]
#[command(
    after_help = "A new value replaces an existing variable with the same name, mount with the same \
         target, or port\n\
         with the same published number. Docker's -add flags, such as --env-add, are accepted as \
         aliases.\n\
         Run without options to resume a paused update.\n\
         \n\
         Examples:\n  ctl service update --image web:1.1 web\n  ctl service update \
         --update-parallelism 2 --update-failure-action rollback --image web:1.2 web\n  ctl \
         service update -e LEVEL=debug --env-rm TRACE --publish-rm 80 web\n  ctl service update \
         --force web\n  ctl service update --rollback web"
)]
pub(crate) struct Update {
    /// Service name or ID
    service: String,

    /// Service image
    #[arg(long)]
    image: Option<String>,
    /// Override the image's command, using shell-style quoting; an empty value restores it
    #[arg(long, value_name = "COMMAND", value_parser = ShellWords::parse, allow_hyphen_values = true)]
    args: Option<ShellWords>,
    /// Replace all tasks even if nothing changed; reruns a job
    #[arg(long)]
    force: bool,
    /// Roll back to the previous revision (same as "ctl service rollback")
    #[arg(long)]
    rollback: bool,
    #[command(flatten)]
    rollback_secrets: crate::cli::secret_choice::RollbackSecrets,
    /// Suspend future runs of a scheduled job
    #[arg(long, visible_alias = "pause", conflicts_with = "resume_schedule")]
    suspend: bool,
    /// Resume a suspended schedule
    #[arg(long)]
    resume_schedule: bool,
    #[command(flatten)]
    accept: AcceptFlag,
    #[command(flatten)]
    wait: Wait,
    #[command(flatten)]
    options: Options,
    #[command(flatten, next_help_heading = "Removal")]
    removals: Removals,
}

impl Update {
    fn apply(&self, spec: &mut ServiceSpec, networks: &Networks) -> anyhow::Result<()> {
        self.removals.apply(spec, networks);
        self.options.apply(spec, networks)?;
        if self.suspend || self.resume_schedule {
            let Some(schedule) = &mut spec.schedule else {
                bail!("service {} has no schedule; give it one with --schedule", spec.name);
            };
            schedule.suspended = self.suspend;
        }

        let task = spec.task.get_or_insert_default();
        if self.force {
            task.force_update += 1;
        }
        let container = task.container.get_or_insert_default();
        if let Some(image) = self.image.as_ref().filter(|image| **image != container.image) {
            container.image.clone_from(image);
            task.image_origin = shoal_proto::v1::ImageOrigin::Registry.into();
        }
        if let Some(args) = &self.args {
            container.args.clone_from(&args.0);
            container.set_args = !args.0.is_empty();
        }
        Ok(())
    }
}

pub(super) async fn run(client: &mut Client, args: Update) -> anyhow::Result<ExitCode> {
    let networks = match args.options.has_networks() || args.removals.has_networks() {
        true => network_ids(client).await?,
        false => Networks::new(),
    };
    if args.rollback {
        return roll_back(client, args, &networks).await;
    }
    if args.rollback_secrets.choice() != shoal_proto::v1::SecretChoice::Unspecified {
        bail!("--keep-secrets and --restore-secrets require --rollback");
    }

    let mut consent = args.accept.consent();
    let response = repeat_if_stale(async || submit(client, &args, &networks, &mut consent).await);
    let response = response.await?;

    output::warnings(&response.warnings);
    let Some(changed) = response.service else {
        bail!("service {} was removed during the update", args.service);
    };
    output::line(&args.service)?;
    args.wait.for_service(client, changed, MONITOR_PERIOD).await
}

async fn roll_back(
    client: &mut Client,
    args: Update,
    networks: &Networks,
) -> anyhow::Result<ExitCode> {
    let old = get(client, &args.service).await?.spec.unwrap_or_default();
    let mut spec = old.clone();
    args.apply(&mut spec, networks)?;
    if spec != old {
        bail!("--rollback cannot be combined with other changes; apply them in a separate update");
    }

    let consent = args.accept.consent();
    let secrets = &args.rollback_secrets;
    rollback::roll_back(client, args.service, None, secrets, consent, &args.wait).await
}

/// Applies the flags to the service's current spec, and sends the result.
async fn submit(
    client: &mut Client,
    args: &Update,
    networks: &Networks,
    consent: &mut Consent,
) -> anyhow::Result<UpdateServiceResponse> {
    let service = get(client, &args.service).await?;
    output::warnings(canceled_run(&service).filter(|_| args.force).as_slice());
    let old = service.spec.unwrap_or_default();
    let mut spec = old.clone();
    args.apply(&mut spec, networks)?;
    if args.image.is_some() {
        args.options.pin(client, &mut spec, Some(&old)).await;
    }

    let version = service.meta.unwrap_or_default().version;
    let registry_auth = args.options.login(&spec);
    let request =
        UpdateServiceRequest { service: service.id, version, spec: Some(spec), registry_auth };
    let response = with_consent(client, consent, async |client| {
        client.control.update_service(request.clone()).await
    });
    Ok(response.await?.into_inner())
}

/// Repeats `update`, which reads a service and changes it, if another change came in between. That
/// is usual when several updates wait for the same operation.
async fn repeat_if_stale<T>(
    mut update: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    for _ in 1..MAX_ATTEMPTS {
        match update().await {
            Err(error) if is_stale(&error) => {}
            result => return result,
        }
    }
    update().await
}

fn is_stale(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Status>().is_some_and(|status| status.code() == Code::Aborted)
}

/// Replace all tasks of one or more services (same as "ctl service update --force").
#[derive(Debug, Args)]
pub(crate) struct Restart {
    /// Service names or IDs
    #[arg(required = true)]
    services: Vec<String>,
    #[command(flatten)]
    wait: Wait,
}

/// Runs jobs now. Unlike [`restart`], it refuses other services, whose tasks it would replace.
pub(super) async fn run_jobs(client: &mut Client, args: Restart) -> anyhow::Result<ExitCode> {
    for name in &args.services {
        let service = get(client, name).await?;
        ensure!(
            mode::name(service.spec()).ends_with("job"),
            "service {name} is not a job; use \"ctl service restart\" or \"ctl service start\""
        );
    }
    restart(client, args).await
}

pub(super) async fn restart(client: &mut Client, args: Restart) -> anyhow::Result<ExitCode> {
    let mut pending = Vec::new();
    for name in args.services {
        pending.push((get(client, &name).await?, name));
    }

    // Restart dependencies before the services that depend on them.
    while !pending.is_empty() {
        let is_pending = |name: &str| pending.iter().any(|(other, _)| other.spec().name == name);
        let next = pending.iter().position(|(service, _)| {
            !service.spec().depends_on.iter().any(|dependency| is_pending(&dependency.service))
        });
        let (_, name) = pending.remove(next.unwrap_or(0));
        let code = restart_one(client, name, &args.wait).await?;
        if code != ExitCode::SUCCESS {
            return Ok(code);
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn restart_one(client: &mut Client, name: String, wait: &Wait) -> anyhow::Result<ExitCode> {
    let service = get(client, &name).await?;
    if service.is_stopped() {
        let consent = Consent::default();
        return run_state::set_services(client, vec![name], RunState::Started, consent, wait).await;
    }

    let changed = repeat_if_stale(async || force_update(client, &name).await).await?;
    output::line(&name)?;
    wait.for_service(client, changed, MONITOR_PERIOD).await
}

async fn force_update(client: &mut Client, name: &str) -> anyhow::Result<Service> {
    let service = get(client, name).await?;
    let cancellation = canceled_run(&service);
    let mut spec = service.spec.unwrap_or_default();
    spec.task.get_or_insert_default().force_update += 1;

    let request = UpdateServiceRequest {
        service: service.id,
        version: service.meta.unwrap_or_default().version,
        spec: Some(spec),
        registry_auth: None,
    };
    let updated = client.control.update_service(request).await?.into_inner();
    output::warnings(cancellation.as_slice());
    Ok(updated.service.unwrap_or_default())
}

/// Describes the run of a job that a forced update of `service` cancels, if there is one.
fn canceled_run(service: &Service) -> Option<String> {
    let run = service.job.as_ref().filter(|job| job.iteration > 0 && job.ended_at.is_none())?;
    let spec = service.spec();
    let policy = spec.schedule.as_ref().map(|schedule| schedule.concurrency());
    (policy != Some(shoal_proto::v1::ConcurrencyPolicy::Allow)).then(|| {
        format!(
            "run {} of {} is still in progress; the new run cancels it",
            run.iteration, spec.name
        )
    })
}

async fn get(client: &mut Client, name: &str) -> anyhow::Result<Service> {
    let request = GetServiceRequest { service: name.to_owned() };
    let found = client.control.get_service(request).await?.into_inner().service;
    found.ok_or_else(|| anyhow::anyhow!("there is no service {name}"))
}

async fn network_ids(client: &mut Client) -> anyhow::Result<Networks> {
    let networks = client.list(ListNetworksRequest::default()).await?.into_iter();
    Ok(networks.map(|network| (network.spec.unwrap_or_default().name, network.id)).collect())
}
