//! Images that services of a stack are built from: `ctl stack build`, and what a deploy builds before it begins.

mod bases;
mod job;

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::process::ExitCode;

use anyhow::{anyhow, bail};
use clap::{Args, ValueEnum};
use shoal_compose::{ServiceBuild, Stack};
use shoal_proto::spec::image_name;
use shoal_proto::v1::{
    BuildDone, ListNodesRequest, Platform, PullPolicy, ResolveImageRequest, ServiceSpec, TaskSpec,
};

use super::files::Files;
use super::push;
use super::written::Written;
use crate::client::Client;
use crate::command::build::progress::Style;
use crate::command::build::run::{self, Job, Outcome};
use crate::command::container::options::build_args;
use crate::host::credentials;
use crate::host::untrusted_path::Foreign;

/// Build the images of services that have build:, as "ctl stack deploy" does before it begins.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  ctl stack build\n  ctl stack build --pull --push web worker")]
pub(crate) struct Build {
    #[command(flatten)]
    files: Files,
    /// Name of the stack [default: as for deploy]
    #[arg(short, long, value_name = "NAME")]
    project_name: Option<String>,
    /// Those of these services, and what they are made of [default: all]
    services: Vec<String>,
    /// Also those of the services that they depend on
    #[arg(long)]
    with_dependencies: bool,
    #[command(flatten)]
    how: How,
    /// Send the images to their registries
    #[arg(long)]
    push: bool,
    /// Print nothing but what is wrong
    #[arg(short, long)]
    quiet: bool,
    /// Say what the Dockerfiles get wrong, and build nothing
    #[arg(long)]
    check: bool,
}

/// What goes before the file.
#[derive(Debug, Args)]
struct How {
    /// Set an ARG of all: NAME=VALUE, or NAME for its value here
    #[arg(long, value_name = "ARGUMENT")]
    build_arg: Vec<String>,
    /// Agent for RUN --mount=type=ssh of all: default for yours, or NAME=SOCKET
    #[arg(long, value_name = "AGENT")]
    ssh: Vec<String>,
    /// What RUN may ask for, also where the file does not let it: network.host, security.insecure
    #[arg(long, value_name = "RIGHT")]
    allow: Vec<String>,
    /// Ask registries for newer base images
    #[arg(long)]
    pull: bool,
    /// Run all steps again
    #[arg(long)]
    no_cache: bool,
    /// How progress is shown
    #[arg(long, value_enum, default_value = "auto", env = "BUILDKIT_PROGRESS")]
    progress: Style,
}

/// Which images a deploy builds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum When {
    /// Those in which something has changed, as far as their `pull_policy` lets it.
    Changed,
    Always,
    Never,
}

impl Build {
    pub(super) fn load(&self) -> anyhow::Result<Stack> {
        let loaded = self.files.stack(self.project_name.as_deref())?;
        chosen(&loaded, &self.services, self.with_dependencies)?;
        Ok(loaded)
    }

    pub(super) async fn run(self, client: &mut Client, stack: &Stack) -> anyhow::Result<ExitCode> {
        let builds = chosen(stack, &self.services, self.with_dependencies)?;
        let mut jobs = self.how.jobs(stack, &builds)?;
        for job in &mut jobs {
            job.spec.check = self.check;
        }
        let style = if self.quiet { Style::Quiet } else { style(stack, self.how.progress)? };
        if let Outcome::Ended(code) = run::build(client, jobs, style, most(stack)?).await? {
            return Ok(code);
        }
        match self.push && !self.check {
            true => push::send(client, &builds, false, self.quiet).await,
            false => Ok(ExitCode::SUCCESS),
        }
    }
}

impl How {
    fn jobs(&self, stack: &Stack, builds: &[&ServiceBuild]) -> anyhow::Result<Vec<Job>> {
        let written = Written::of(stack);
        let mut jobs = job::all(builds, &written, |name| image_of(stack, name))?;
        let foreign = job::foreign(builds, &written);
        jobs.iter_mut().try_for_each(|job| self.apply(job, &foreign))?;
        Ok(jobs)
    }

    fn apply(&self, job: &mut Job, foreign: &Foreign) -> anyhow::Result<()> {
        let args: Vec<(String, String)> = build_args(&self.build_arg)?;
        job.spec.args.extend(args);
        for text in &self.ssh {
            let (id, socket) = text.split_once('=').unwrap_or((text, ""));
            job.spec.ssh.retain(|one| one.id != id);
            job.spec.ssh.push(crate::command::build::secret::ssh(id, socket, foreign)?);
        }
        // It gives the host away, and the file may be somebody else's.
        job.spec.entitlements.retain(|right| right != "security.insecure");
        job.spec.entitlements.extend(self.allow.iter().cloned());
        job.spec.pull |= self.pull;
        job.spec.no_cache |= self.no_cache;
        Ok(())
    }
}

/// The builds of these services, or all; with those that they are made of.
pub(super) fn chosen<'a>(
    stack: &'a Stack,
    services: &[String],
    with_dependencies: bool,
) -> anyhow::Result<Vec<&'a ServiceBuild>> {
    let known = |name: &str| stack.spec.services.iter().find(|service| service.name == name);
    if let Some(name) = services.iter().find(|name| known(name).is_none()) {
        bail!("the compose file has no service {name:?}");
    }
    let mut wanted: BTreeSet<&str> = services.iter().map(String::as_str).collect();
    if services.is_empty() {
        wanted.extend(stack.builds.iter().map(|build| build.name.as_str()));
    }
    let mut next: Vec<&str> = wanted.iter().copied().collect();
    while let Some(name) = next.pop() {
        let build = stack.builds.iter().find(|build| build.name == name);
        let mut others = build.map(ServiceBuild::bases).unwrap_or_default();
        if with_dependencies {
            let spec = known(name).and_then(|service| service.spec.as_ref());
            let waits = spec.into_iter().flat_map(|spec| &spec.depends_on);
            let full: BTreeSet<&str> = waits.map(|other| other.service.as_str()).collect();
            let own = |spec: &Option<ServiceSpec>| {
                spec.as_ref().is_some_and(|spec| full.contains(spec.name.as_str()))
            };
            let services = stack.spec.services.iter().filter(|service| own(&service.spec));
            others.extend(services.map(|service| service.name.as_str()));
        }
        next.extend(others.into_iter().filter(|other| wanted.insert(other)));
    }
    Ok(stack.builds.iter().filter(|build| wanted.contains(build.name.as_str())).collect())
}

fn task_of(spec: &mut Option<ServiceSpec>) -> Option<&mut TaskSpec> {
    spec.as_mut()?.task.as_mut()
}

/// What a service of the file runs.
fn image_of(stack: &Stack, service: &str) -> Option<String> {
    let service = stack.spec.services.iter().find(|one| one.name == service)?;
    Some(service.spec.as_ref()?.task.as_ref()?.container.as_ref()?.image.clone())
}

/// Builds what a deploy needs, and has the services run just that. Where nothing has changed, they are as they were.
/// Some: it is over.
pub(super) async fn before_deploy(
    client: &mut Client,
    stack: &mut Stack,
    when: When,
) -> anyhow::Result<Option<ExitCode>> {
    if when == When::Never || stack.builds.is_empty() {
        return Ok(None);
    }
    let mut builds = Vec::new();
    for build in &stack.builds {
        if when == When::Always || !build.only_missing || !is_there(client, build).await {
            builds.push(build);
        }
    }
    let mut jobs = job::all(&builds, &Written::of(stack), |name| image_of(stack, name))?;
    if jobs.iter().any(|job| job.spec.platforms.len() > 1) {
        let nodes =
            client.control.list_nodes(ListNodesRequest::default()).await?.into_inner().nodes;
        let used = nodes.into_iter().filter_map(|node| node.description?.platform);
        let used: Vec<Platform> = used.collect();
        jobs.iter_mut().for_each(|job| only_for(&mut job.spec.platforms, &used));
    }
    let tags: Vec<String> = jobs.iter().flat_map(|job| job.spec.tags.first().cloned()).collect();
    let style = style(stack, Style::Auto)?;
    match run::build(client, jobs, style, most(stack)?).await? {
        Outcome::Done(made) => pin(stack, &tags, &made),
        Outcome::Ended(code) => return Ok(Some(code)),
    }
    Ok(None)
}

/// How progress is shown where no option says it.
fn style(stack: &Stack, asked: Style) -> anyhow::Result<Style> {
    let said = ["COMPOSE_PROGRESS", "BUILDKIT_PROGRESS"].into_iter().find_map(|name| {
        let value = stack.variable(name).filter(|value| !value.is_empty());
        value.map(|value| (name, value))
    });
    match said.filter(|_| asked == Style::Auto) {
        Some((name, value)) => Style::from_str(value, true)
            .map_err(|_| anyhow!("{name} is {value:?}; want auto, plain, tty, json or quiet")),
        None => Ok(asked),
    }
}

/// How many images are built at once at the most.
fn most(stack: &Stack) -> anyhow::Result<NonZeroUsize> {
    const NAME: &str = "COMPOSE_PARALLEL_LIMIT";
    let value = stack.variable(NAME).unwrap_or_default().trim();
    let most = match value {
        "" => 0,
        value => value.parse::<i64>().map_err(|_| anyhow!("{NAME} is {value:?}; want a number"))?,
    };
    // Compose has -1 for all.
    Ok(usize::try_from(most).ok().and_then(NonZeroUsize::new).unwrap_or(NonZeroUsize::MAX))
}

/// Whether the image is on this node or at its registry.
async fn is_there(client: &mut Client, build: &ServiceBuild) -> bool {
    let Some(name) = build.spec.tags.first() else { return false };
    let request =
        ResolveImageRequest { reference: name.clone(), login: credentials::for_image(name) };
    client.images.resolve_image(request).await.is_ok()
}

/// A list is of all that somebody may have. An image that no node runs is not worth the time.
fn only_for(platforms: &mut Vec<Platform>, used: &[Platform]) {
    let is_used = |wanted: &Platform| used.iter().any(|own| own.runs(wanted));
    if platforms.len() > 1 && platforms.iter().any(is_used) {
        platforms.retain(is_used);
    }
}

/// All that run an image that was built have it by its digest, also those that only name it.
fn pin(stack: &mut Stack, tags: &[String], made: &[BuildDone]) {
    for service in &mut stack.spec.services {
        let Some(task) = task_of(&mut service.spec) else { continue };
        let Some(container) = &mut task.container else { continue };
        let name = image_name::tagged(&container.image);
        let built = tags.iter().zip(made).find(|(tag, _)| **tag == name);
        if let Some((_, done)) = built.filter(|(_, done)| !done.digest.is_empty()) {
            container.image = format!("{name}@{}", done.digest);
            // Nodes that lack it have it from the others: no registry need know of it.
            task.set_pull(PullPolicy::Missing);
            task.pull_after = None;
        }
    }
}

#[cfg(test)]
mod tests;
