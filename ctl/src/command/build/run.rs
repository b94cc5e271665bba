//! Runs builds concurrently and displays their progress.

use std::cell::RefCell;
use std::num::NonZeroUsize;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::anyhow;
use shoal_deploy::build::{self, BuildError};
use shoal_proto::text::dockerfile_snippet::excerpt;
use shoal_proto::v1::build_output::Kind;
use shoal_proto::v1::build_progress::Progress;
use shoal_proto::v1::{BuildDone, BuildWarning};
use tonic::Status;

use super::context::Source;
use super::export::Export;
use super::progress::{Display, Style};
use super::request::run_build;
use crate::client::Client;
use crate::host::credentials;
use crate::host::untrusted_path::UntrustedDirs;
use crate::ui::output;

/// Interval at which elapsed times are redrawn.
const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// Exit code after Ctrl-C (128 + SIGINT).
const EXIT_INTERRUPTED: u8 = 130;

/// A build whose contexts come from this machine.
pub(in crate::command) type Job = shoal_deploy::build::Job<Source>;

/// The destination of a build's result.
#[derive(Debug, Clone)]
pub(in crate::command) struct Destination {
    pub(super) export: Export,
    /// Untrusted directories that the output path may pass through.
    pub(super) untrusted: UntrustedDirs,
}

impl Destination {
    /// Returns the destination that stores the result as an image on the node.
    pub(in crate::command) fn image() -> Self {
        Self { export: Export::image(), untrusted: UntrustedDirs::default() }
    }
}

/// Adds the user's proxy settings and the credentials for the registries that the build references.
fn add_credentials(job: &mut Job) {
    for (name, value) in credentials::proxies() {
        job.spec.args.entry(name).or_insert(value);
    }
    let spec = &job.spec;
    let images = job.contexts.values().filter_map(|source| match source {
        Source::Image(image) => Some(image.as_str()),
        _ => None,
    });
    let lists = [&spec.tags, &spec.cache_from, &spec.cache_to].into_iter().flatten();
    let named = lists.chain(spec.args.values()).chain(&spec.dockerfile).map(String::as_str);
    let named: Vec<&str> = named.chain(images).collect();
    // A Dockerfile that was not read locally could reference any registry.
    let has_local_dockerfile = spec.dockerfile.is_some();
    let is_named = |registry: &str| named.iter().any(|text| text.contains(registry));
    job.spec.registry_auths =
        credentials::at(|registry| !has_local_dockerfile || is_named(registry));
}

/// Removes terminal escape sequences from a message, which may quote a command's output.
fn plain_lines(message: &str) -> String {
    message.split('\n').map(output::plain).collect::<Vec<_>>().join("\n")
}

fn format_warning(job: &Job, warning: &BuildWarning) -> String {
    let BuildWarning { rule, message, line, column } = warning;
    // Warnings without a rule have no Dockerfile location.
    if rule.is_empty() {
        return message.clone();
    }
    let name = match job.spec.dockerfile_name.as_str() {
        "" => "Dockerfile",
        name => name,
    };
    format!("{name}:{line}:{}: {rule}: {message}", (*column).max(1))
}

/// The result of running a set of builds.
pub(in crate::command) enum Outcome {
    /// The build results, in job order.
    Done(Vec<BuildDone>),
    /// The builds were interrupted or `--check` found problems. The command should exit with this
    /// code.
    Exit(ExitCode),
}

/// Runs the jobs in dependency order, at most `max_parallel` at a time. The first failure cancels
/// the rest.
///
/// # Errors
///
/// Returns an error if a build fails or the jobs have a dependency cycle.
pub(in crate::command) async fn build(
    client: &Client,
    mut jobs: Vec<Job>,
    destination: &Destination,
    style: Style,
    max_parallel: NonZeroUsize,
) -> anyhow::Result<Outcome> {
    jobs.iter_mut().for_each(add_credentials);
    let display =
        RefCell::new(Display::new(style, jobs.iter().map(|job| job.name.clone()).collect()));
    let mut warnings: Vec<Vec<BuildWarning>> = vec![Vec::new(); jobs.len()];

    let start = |number, mut twins: Vec<Job>, progress| {
        let count = twins.len();
        let mut job = twins.remove(0);
        twins.iter().for_each(|twin| job.add_names(&twin.spec));
        let build = run_build(client.clone(), number, job, destination.clone(), progress);
        async move { build.await.map(|done| vec![done; count]) }
    };
    let show = |number: usize, progress: Progress| {
        let mut display = display.borrow_mut();
        display.show(number, &progress);
        display.draw();
        if let Progress::Warning(warning) = progress {
            warnings[number].push(warning);
        }
    };
    let redraw = async {
        let mut ticks = tokio::time::interval(TICK_INTERVAL);
        loop {
            ticks.tick().await;
            display.borrow_mut().draw();
        }
    };

    let result = tokio::select! {
        biased;
        _ = tokio::signal::ctrl_c() => None,
        result = build::run(&jobs, max_parallel, start, show) => Some(result),
        never = redraw => never,
    };
    display.into_inner().finish();

    match result {
        Some(Ok(built)) => print_summary(&jobs, destination.export.kind, built, &warnings, style),
        Some(Err(BuildError::Failed { error, .. })) => Err(match error.downcast::<Status>() {
            Ok(status) => anyhow!(plain_lines(status.message())),
            Err(error) => error,
        }),
        Some(Err(error)) => Err(error.into()),
        None => {
            output::note("canceled");
            Ok(Outcome::Exit(ExitCode::from(EXIT_INTERRUPTED)))
        }
    }
}

/// Prints the final summary: warnings, and either check results or built images.
fn print_summary(
    jobs: &[Job],
    kind: Kind,
    built: Vec<BuildDone>,
    warnings: &[Vec<BuildWarning>],
    style: Style,
) -> anyhow::Result<Outcome> {
    if jobs.iter().any(|job| job.spec.check) {
        return match print_check_result(jobs, warnings)? {
            0 => Ok(Outcome::Done(built)),
            _ => Ok(Outcome::Exit(ExitCode::FAILURE)),
        };
    }
    if !matches!(style, Style::Auto | Style::Plain | Style::Tty) {
        return Ok(Outcome::Done(built));
    }

    for (job, warnings) in jobs.iter().zip(warnings) {
        for warning in warnings {
            output::note(format!("warning: {}", format_warning(job, warning)));
        }
    }

    for (job, done) in jobs.iter().zip(&built).filter(|_| kind == Kind::Image) {
        let id = done.id.strip_prefix("sha256:").unwrap_or(&done.id);
        let names = if job.spec.tags.is_empty() {
            "an untagged image".to_owned()
        } else {
            job.spec.tags.join(", ")
        };
        output::note(format!("Built {names}: {}", output::short(id, false)));
    }
    Ok(Outcome::Done(built))
}

/// Prints the warnings of `--check` with their source lines, and returns their number.
fn print_check_result(jobs: &[Job], warnings: &[Vec<BuildWarning>]) -> anyhow::Result<usize> {
    for (job, warnings) in jobs.iter().zip(warnings) {
        for warning in warnings {
            let mut lines = vec![format_warning(job, warning)];
            if let Some(text) = job.spec.dockerfile.as_ref().filter(|_| !warning.rule.is_empty()) {
                lines.extend(excerpt(text, warning.line as usize, warning.column as usize));
            }
            output::lines(&plain_lines(&lines.join("\n")))?;
        }
    }

    let count = warnings.iter().flatten().count();
    output::line(match count {
        0 => "Check complete, no warnings found.".to_owned(),
        1 => "Check complete, 1 warning has been found!".to_owned(),
        _ => format!("Check complete, {count} warnings have been found!"),
    })?;
    Ok(count)
}
