//! Builds service images for `ctl stack build` and `ctl stack deploy`.

use std::ops::ControlFlow;
use std::process::ExitCode;

use anyhow::anyhow;
use clap::{Args, ValueEnum};
use shoal_compose::{ServiceBuild, Stack};
use shoal_deploy::build::stack_builds::assign_to_stack;
use shoal_deploy::build::{self, BuildPolicy, max_parallel, pin, select_builds};
use shoal_proto::spec::image_name;
use shoal_proto::v1::{ImageOwner, ListStacksRequest};

use super::files::{Files, LoadedStack, ProjectInput};
use super::project_source::{build_job, report};
use super::push;
use super::saved_tags::SavedTags;
use crate::client::Client;
use crate::command::build::progress::Style;
use crate::command::build::run::{self, Destination, Job, Outcome};
use crate::command::container::options::build_args;
use crate::host::untrusted_path::UntrustedDirs;

/// Build the images of services that have a build section, without deploying.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  ctl stack build\n  ctl stack build --pull --push web worker")]
pub(crate) struct Build {
    #[command(flatten)]
    files: Files,
    /// Stack name [default: same as for deploy]
    #[arg(short, long, value_name = "NAME")]
    project_name: Option<String>,
    /// Services to build, along with their base images [default: all]
    services: Vec<String>,
    /// Also build the services' dependencies
    #[arg(long)]
    with_dependencies: bool,
    #[command(flatten)]
    overrides: BuildOverrides,
    /// Push the built images
    #[arg(long)]
    push: bool,
    /// Print only errors
    #[arg(short, long)]
    quiet: bool,
    /// Check the Dockerfiles for problems without building
    #[arg(long)]
    check: bool,
}

/// Build flags that override the compose file.
#[derive(Debug, Args)]
struct BuildOverrides {
    /// Set a build-time variable for all services (NAME=VALUE, or NAME to read it from the
    /// environment)
    #[arg(long, value_name = "ARGUMENT")]
    build_arg: Vec<String>,
    /// SSH agent socket for RUN --mount=type=ssh in all services ("default" or NAME=SOCKET)
    #[arg(long, value_name = "AGENT")]
    ssh: Vec<String>,
    /// Allow a privileged entitlement for all services (network.host, security.insecure)
    #[arg(long, value_name = "RIGHT")]
    allow: Vec<String>,
    /// Always attempt to pull newer base images
    #[arg(long)]
    pull: bool,
    /// Do not use the cache when building
    #[arg(long)]
    no_cache: bool,
    /// Set the type of progress output
    #[arg(long, value_enum, default_value = "auto", env = "BUILDKIT_PROGRESS")]
    progress: Style,
}

impl Build {
    pub(super) fn load(&self) -> anyhow::Result<LoadedStack> {
        let loaded = self.files.stack(self.project_name.as_deref())?;
        // Only validate the service names here.
        select_builds(&loaded.stack, &self.services, self.with_dependencies)?;
        Ok(loaded)
    }

    pub(super) async fn run(
        self,
        client: &mut Client,
        LoadedStack { source, stack }: &LoadedStack,
    ) -> anyhow::Result<ExitCode> {
        let builds = select_builds(stack, &self.services, self.with_dependencies)?;
        let mut jobs = self.overrides.jobs(source, stack, &builds)?;
        for job in &mut jobs {
            job.spec.check = self.check;
        }
        let name = target_stack(client, self.project_name.as_deref(), source, stack).await?;
        assign_to_stack(client, &name, jobs.iter_mut().map(|job| &mut job.spec).collect()).await?;

        let style = if self.quiet { Style::Quiet } else { style(stack, self.overrides.progress)? };
        if let Outcome::Exit(code) =
            run::build(client, jobs, &Destination::image(), style, max_parallel(stack)?).await?
        {
            return Ok(code);
        }
        match self.push && !self.check {
            true => push::push_all(client, &name, &builds, false, self.quiet).await,
            false => Ok(ExitCode::SUCCESS),
        }
    }
}

impl BuildOverrides {
    fn jobs(
        &self,
        source: &ProjectInput,
        stack: &Stack,
        builds: &[&ServiceBuild],
    ) -> anyhow::Result<Vec<Job>> {
        let mut jobs = build::jobs(source, stack, builds)?;
        let untrusted = build_job::untrusted_dirs(stack, builds);
        jobs.iter_mut().try_for_each(|job| self.apply(job, &untrusted))?;
        Ok(jobs)
    }

    fn apply(&self, job: &mut Job, untrusted: &UntrustedDirs) -> anyhow::Result<()> {
        let args: Vec<(String, String)> = build_args(&self.build_arg)?;
        job.spec.args.extend(args);
        for text in &self.ssh {
            let (id, socket) = text.split_once('=').unwrap_or((text, ""));
            job.ssh.extend([crate::command::build::secret::ssh(id, socket, untrusted)?]);
        }
        // This entitlement grants control of the host, and the compose file may be untrusted.
        job.spec.entitlements.retain(|entitlement| entitlement != "security.insecure");
        job.spec.entitlements.extend(self.allow.iter().cloned());
        job.spec.pull |= self.pull;
        job.spec.no_cache |= self.no_cache;
        Ok(())
    }
}

/// Returns the stack that a project is built for. Without a `requested` name, that is the only stack
/// that was deployed from its files, unless a stack has the project's default name.
pub(super) async fn target_stack(
    client: &Client,
    requested: Option<&str>,
    source: &ProjectInput,
    stack: &Stack,
) -> anyhow::Result<String> {
    let name = &stack.spec.name;
    if requested.is_some() {
        return Ok(name.clone());
    }

    let files = source.source_id(client.is_remote)?;
    let stacks = client.list(ListStacksRequest::default()).await?;
    let deployed =
        Vec::from_iter(stacks.iter().filter_map(|summary| summary.stack.as_ref()?.spec.as_ref()));
    let is_deployed = deployed.iter().any(|spec| spec.name == *name);
    let from_files = deployed.iter().filter(|spec| !files.is_empty() && spec.source == files);
    Ok(match Vec::from_iter(from_files)[..] {
        [only] if !is_deployed => only.name.clone(),
        _ => name.clone(),
    })
}

/// Whether built images get their tags.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Tagging {
    Tagged,
    /// Only the digests are needed. No tag moves, and no cache is exported.
    Untagged,
}

/// Builds the images for a deploy and pins the services to their digests, so that unchanged images
/// cause no update. Returns the images that the tags had before, or breaks with an exit code if the
/// deploy must stop.
pub(super) async fn before_deploy(
    client: &mut Client,
    source: &ProjectInput,
    stack: &mut Stack,
    policy: BuildPolicy,
    tagging: Tagging,
) -> anyhow::Result<ControlFlow<ExitCode, SavedTags>> {
    if policy == BuildPolicy::Never || stack.builds.is_empty() {
        return Ok(ControlFlow::Continue(SavedTags::default()));
    }

    let mut jobs = build::plan(client, source, stack, policy).await.map_err(report)?;
    let tags: Vec<String> = jobs.iter().flat_map(|job| job.spec.tags.first().cloned()).collect();

    for job in &mut jobs {
        job.spec.for_deploy = true;
    }

    let previous_tags = match tagging {
        Tagging::Tagged => {
            let all_tags = jobs.iter().flat_map(|job| job.spec.tags.clone()).collect();
            SavedTags::read(client, &stack.spec.name, all_tags).await
        }
        Tagging::Untagged => {
            untag(&mut jobs);
            SavedTags::default()
        }
    };

    let style = style(stack, Style::Auto)?;
    match run::build(client, jobs, &Destination::image(), style, max_parallel(stack)?).await? {
        Outcome::Done(results) => pin(stack, &tags, &results),
        Outcome::Exit(code) => return Ok(ControlFlow::Break(code)),
    }
    Ok(ControlFlow::Continue(previous_tags))
}

/// Removes the jobs' tags. A base image gets a scratch tag, by which the other jobs find it.
fn untag(jobs: &mut [Job]) {
    let bases: Vec<usize> = jobs.iter().flat_map(|job| job.needs.values().copied()).collect();
    for (index, job) in jobs.iter_mut().enumerate() {
        let tag = job.spec.tags.first().filter(|_| bases.contains(&index));
        let scratch = tag.map(|tag| format!("{}:shoal-plan-{index}", image_name::repository(tag)));
        // The repository lets the node remove the image if it is never deployed.
        let repository = job.spec.tags.first().map(|tag| image_name::repository(tag));
        let owner = repository.map(|repository| ImageOwner { repository, ..ImageOwner::default() });
        job.spec.owners = owner.into_iter().collect();
        job.spec.tags = scratch.into_iter().collect();
        job.spec.cache_to = Vec::new();
    }
}

/// Returns the progress style, using `COMPOSE_PROGRESS` or `BUILDKIT_PROGRESS` if it is `Auto`.
fn style(stack: &Stack, requested: Style) -> anyhow::Result<Style> {
    let configured = ["COMPOSE_PROGRESS", "BUILDKIT_PROGRESS"].into_iter().find_map(|name| {
        let value = stack.variable(name).filter(|value| !value.is_empty());
        value.map(|value| (name, value))
    });
    match configured.filter(|_| requested == Style::Auto) {
        Some((name, value)) => Style::from_str(value, true).map_err(|_| {
            anyhow!("invalid {name} value {value:?}: expected auto, plain, tty, json or quiet")
        }),
        None => Ok(requested),
    }
}

#[cfg(test)]
mod tests;
