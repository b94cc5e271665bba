//! Images that services of a stack are built from: `ctl stack build`, and what a deploy builds before it begins.

use std::process::ExitCode;

use anyhow::anyhow;
use clap::{Args, ValueEnum};
use shoal_compose::{ServiceBuild, Stack};
use shoal_deploy::build::{self, When, chosen, max_parallel, pin};

use super::files::{Files, Loaded, Opened};
use super::push;
use super::source::{build_job, report};
use crate::client::Client;
use crate::command::build::progress::Style;
use crate::command::build::run::{self, Destination, Job, Outcome};
use crate::command::container::options::build_args;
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

impl Build {
    pub(super) fn load(&self) -> anyhow::Result<Loaded> {
        let loaded = self.files.stack(self.project_name.as_deref())?;
        chosen(&loaded.stack, &self.services, self.with_dependencies)?;
        Ok(loaded)
    }

    pub(super) async fn run(
        self,
        client: &mut Client,
        Loaded { source, stack }: &Loaded,
    ) -> anyhow::Result<ExitCode> {
        let builds = chosen(stack, &self.services, self.with_dependencies)?;
        let mut jobs = self.how.jobs(source, stack, &builds)?;
        for job in &mut jobs {
            job.spec.check = self.check;
        }
        let style = if self.quiet { Style::Quiet } else { style(stack, self.how.progress)? };
        if let Outcome::Ended(code) =
            run::build(client, jobs, &Destination::image(), style, max_parallel(stack)?).await?
        {
            return Ok(code);
        }
        match self.push && !self.check {
            true => push::send(client, &builds, false, self.quiet).await,
            false => Ok(ExitCode::SUCCESS),
        }
    }
}

impl How {
    fn jobs(
        &self,
        source: &Opened,
        stack: &Stack,
        builds: &[&ServiceBuild],
    ) -> anyhow::Result<Vec<Job>> {
        let mut jobs = build::jobs(source, stack, builds)?;
        let foreign = build_job::foreign(stack, builds);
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

/// Builds what a deploy needs, and has the services run just that. Where nothing has changed, they are as they were.
/// Some: it is over.
pub(super) async fn before_deploy(
    client: &mut Client,
    source: &Opened,
    stack: &mut Stack,
    when: When,
) -> anyhow::Result<Option<ExitCode>> {
    if when == When::Never || stack.builds.is_empty() {
        return Ok(None);
    }
    let jobs = build::plan(client, source, stack, when).await.map_err(report)?;
    let tags: Vec<String> = jobs.iter().flat_map(|job| job.spec.tags.first().cloned()).collect();
    let style = style(stack, Style::Auto)?;
    match run::build(client, jobs, &Destination::image(), style, max_parallel(stack)?).await? {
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

#[cfg(test)]
mod tests;
