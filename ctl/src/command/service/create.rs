//! Implements `ctl service create`.

use std::hash::{BuildHasher, RandomState};
use std::process::ExitCode;

use anyhow::bail;
use clap::{Args, ValueEnum};
use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    ContainerLimits, ContainerSpec, CreateServiceRequest, GlobalJobMode, GlobalMode,
    ReplicatedJobMode, ReplicatedMode, Resources, RestartPolicy, ServiceMode, ServiceSpec,
    TaskSpec,
};

use super::options::{Networks, Options};
use super::wait::{MONITOR_PERIOD, Wait};
use crate::cli::accept::AcceptFlag;
use crate::client::Client;
use crate::ui::consent::with_consent;
use crate::ui::output;

/// Create a service, print its ID and wait until it is running.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  ctl service create --name web --replicas 3 -p 8080:80 web:1.0\n  ctl service create --name agent --mode global --mount type=bind,source=/var/log,target=/log logs:2\n  ctl service create --name cleanup --schedule \"0 3 * * *\" --time-zone Europe/Berlin tools:1 clean --all\n  ctl service create --name db --secret source=db_key,target=key,mode=0400 --constraint node.labels.disk==ssd db:16"
)]
pub(crate) struct Create {
    /// Image, optionally followed by a command and its arguments
    #[arg(required = true, trailing_var_arg = true, value_names = ["IMAGE", "COMMAND"])]
    words: Vec<String>,

    /// Service name [default: generated]
    #[arg(long)]
    name: Option<String>,
    /// Service mode. Global modes run one task per node, and jobs run to completion [default:
    /// replicated, or replicated-job with a schedule]
    #[arg(long, value_enum)]
    mode: Option<ModeKind>,
    #[command(flatten)]
    accept: AcceptFlag,
    #[command(flatten)]
    wait: Wait,
    #[command(flatten)]
    options: Options,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum ModeKind {
    Replicated,
    Global,
    ReplicatedJob,
    GlobalJob,
}

impl ModeKind {
    fn mode(self) -> Mode {
        match self {
            Self::Replicated => Mode::Replicated(ReplicatedMode { replicas: 1 }),
            Self::Global => Mode::Global(GlobalMode {}),
            Self::ReplicatedJob => {
                Mode::ReplicatedJob(ReplicatedJobMode { max_concurrent: 0, total_completions: 1 })
            }
            Self::GlobalJob => Mode::GlobalJob(GlobalJobMode {}),
        }
    }
}

pub(super) async fn run(client: &mut Client, args: Create) -> anyhow::Result<ExitCode> {
    let default_kind = match args.options.has_schedule() {
        true => ModeKind::ReplicatedJob,
        false => ModeKind::Replicated,
    };
    let mode = args.mode.unwrap_or(default_kind).mode();
    let mut words = args.words.into_iter();
    let image = words.next().unwrap_or_default();
    let command: Vec<String> = words.collect();
    let container = ContainerSpec {
        set_args: !command.is_empty(),
        args: command,
        image: image.clone(),
        limits: Some(ContainerLimits::default()),
        ..ContainerSpec::default()
    };
    let mut spec = ServiceSpec {
        name: args.name.unwrap_or_else(|| generate_name(&image, random())),
        mode: Some(ServiceMode { mode: Some(mode) }),
        task: Some(TaskSpec {
            container: Some(container),
            // The managers choose the policy of a scheduled job that names none.
            restart: (!args.options.has_schedule()).then(RestartPolicy::default),
            reservations: Some(Resources::default()),
            ..TaskSpec::default()
        }),
        ..ServiceSpec::default()
    };
    args.options.apply(&mut spec, &Networks::new())?;
    let name = spec.name.clone();
    args.options.pin(client, &mut spec, None).await;
    let registry_auth = args.options.login(&spec);
    let request = CreateServiceRequest { spec: Some(spec), registry_auth };
    let mut consent = args.accept.consent();
    let response = with_consent(client, &mut consent, async |client| {
        client.control.create_service(request.clone()).await
    })
    .await?
    .into_inner();

    output::warnings(&response.warnings);
    let Some(service) = response.service else {
        bail!("service {name} was removed while it was being created");
    };
    output::line(&service.id)?;
    args.wait.for_service(client, service, MONITOR_PERIOD).await
}

/// Generates a service name from the image's base name and four hex digits.
fn generate_name(image: &str, number: u16) -> String {
    let name = image.split('@').next().unwrap_or_default();
    let last = name.rsplit('/').next().unwrap_or_default();
    let bare = last.split(':').next().unwrap_or_default();
    format!("{bare}-{number:04x}")
}

/// Returns a random number derived from the standard library's hash seed.
fn random() -> u16 {
    (RandomState::new().hash_one(0) & 0xffff) as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generates_name_from_image() {
        for (image, name) in [
            ("web", "web-00ff"),
            ("registry:5000/team/web:1.2", "web-00ff"),
            ("team/web@sha256:0123", "web-00ff"),
        ] {
            assert_eq!(generate_name(image, 0xff), name);
        }
    }
}
