//! Builds images side by side, and shows how they get on.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{anyhow, bail};
use shoal_proto::text::excerpt::excerpt;
use shoal_proto::v1::build_output::Kind;
use shoal_proto::v1::build_progress::Progress;
use shoal_proto::v1::{BuildDone, BuildSpec, BuildWarning};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::Status;

use super::context::{Contexts, Source};
use super::export::Export;
use super::progress::{Display, Style};
use super::request::call;
use crate::client::Client;
use crate::host::credentials;
use crate::host::untrusted_path::Foreign;
use crate::ui::output;

/// News that nobody has shown yet.
const BACKLOG: usize = 256;
/// How often the time of what runs is drawn.
const TICK: Duration = Duration::from_millis(100);
/// Ctrl-C, in a shell's numbers.
const INTERRUPTED: u8 = 130;

/// An image to be built.
#[derive(Debug, Clone)]
pub(in crate::command) struct Job {
    /// What its steps are told apart by, where there are several; else empty.
    pub(in crate::command) name: String,
    /// All but the contexts, and where the result goes.
    pub(in crate::command) spec: BuildSpec,
    pub(in crate::command) contexts: Contexts,
    /// Contexts that are images which other jobs make: by name, the number of the job.
    pub(in crate::command) needs: BTreeMap<String, usize>,
    pub(super) export: Export,
    /// On the way to where that goes.
    pub(super) foreign: Foreign,
}

/// Removes terminal escape sequences from a message, which may quote a command's output.
fn plain_lines(message: &str) -> String {
    message.split('\n').map(output::plain).collect::<Vec<_>>().join("\n")
}

impl Job {
    /// One whose image is the node's.
    pub(in crate::command) fn new(name: String, spec: BuildSpec, contexts: Contexts) -> Self {
        Self {
            name,
            spec,
            contexts,
            needs: BTreeMap::new(),
            export: Export::image(),
            foreign: Foreign::default(),
        }
    }

    /// The user's logins at the registries that it names, and his proxies.
    fn log_in(&mut self) {
        for (name, value) in credentials::proxies() {
            self.spec.args.entry(name).or_insert(value);
        }
        let spec = &self.spec;
        let images = self.contexts.values().filter_map(|source| match source {
            Source::Image(image) => Some(image.as_str()),
            _ => None,
        });
        let lists = [&spec.tags, &spec.cache_from, &spec.cache_to].into_iter().flatten();
        let named = lists.chain(spec.args.values()).chain(&spec.dockerfile).map(String::as_str);
        let named: Vec<&str> = named.chain(images).collect();
        // What a Dockerfile names that is elsewhere nobody knows.
        let is_known = spec.dockerfile.is_some();
        let is_named = |registry: &str| named.iter().any(|text| text.contains(registry));
        self.spec.logins = credentials::at(|registry| !is_known || is_named(registry));
    }

    fn warning(&self, warning: &BuildWarning) -> String {
        let BuildWarning { rule, message, line, column } = warning;
        // It is not about the Dockerfile.
        if rule.is_empty() {
            return message.clone();
        }
        let name = match self.spec.dockerfile_name.as_str() {
            "" => "Dockerfile",
            name => name,
        };
        let mut lines = vec![format!("{name}:{line}:{}: {rule}: {message}", (*column).max(1))];
        if let Some(text) = &self.spec.dockerfile {
            lines.extend(excerpt(text, *line as usize, *column as usize));
        }
        lines.join("\n")
    }
}

/// What has come of it.
pub(in crate::command) enum Outcome {
    /// What was made, in the order of the jobs.
    Done(Vec<BuildDone>),
    /// There is nothing to go on with.
    Ended(ExitCode),
}

/// Builds them all, each when those are done that it needs, and no more than `most` at once. The first one that fails
/// stops the others.
///
/// # Errors
/// Why one can't be built.
pub(in crate::command) async fn build(
    client: &Client,
    mut jobs: Vec<Job>,
    style: Style,
    most: NonZeroUsize,
) -> anyhow::Result<Outcome> {
    jobs.iter_mut().for_each(Job::log_in);
    let mut display = Display::new(style, jobs.iter().map(|job| job.name.clone()).collect());
    let (sender, mut news) = mpsc::channel(BACKLOG);
    let mut running = JoinSet::new();
    let mut made: Vec<Option<BuildDone>> = vec![None; jobs.len()];
    let mut warnings: Vec<Vec<BuildWarning>> = vec![Vec::new(); jobs.len()];
    let mut waiting: Vec<usize> = (0..jobs.len()).collect();
    let mut ticks = tokio::time::interval(TICK);
    let interrupt = tokio::signal::ctrl_c();
    tokio::pin!(interrupt);
    loop {
        let free = most.get().saturating_sub(running.len());
        let ready = waiting.extract_if(.., |number| is_ready(&jobs[*number], &made));
        for number in ready.take(free) {
            let (job, news) = (with_images(&jobs[number], &jobs, &made), sender.clone());
            let work = call(client.builds.clone(), number, job, news);
            running.spawn(async move { (number, work.await) });
        }
        if running.is_empty() {
            break;
        }
        tokio::select! {
            biased;
            _ = &mut interrupt => {
                display.end();
                output::note("canceled");
                return Ok(Outcome::Ended(ExitCode::from(INTERRUPTED)));
            }
            // All that a build has said comes before its end.
            Some((number, told)) = news.recv() => {
                if let Progress::Warning(warning) = &told {
                    warnings[number].push(warning.clone());
                }
                display.show(number, &told);
            }
            Some(ended) = running.join_next() => match ended? {
                (number, Ok(done)) => made[number] = Some(done),
                (_, Err(error)) => {
                    display.end();
                    return Err(match error.downcast::<Status>() {
                        Ok(status) => anyhow!(plain_lines(status.message())),
                        Err(error) => error,
                    });
                }
            },
            _ = ticks.tick() => {}
        }
        display.draw();
    }
    display.end();
    if !waiting.is_empty() {
        bail!(
            "images are made of each other: {}",
            waiting.iter().map(|one| jobs[*one].name.as_str()).collect::<Vec<_>>().join(", ")
        );
    }
    tell(&jobs, made.into_iter().flatten().collect(), &warnings, style)
}

fn is_ready(job: &Job, made: &[Option<BuildDone>]) -> bool {
    job.needs.values().all(|other| made.get(*other).is_some_and(Option::is_some))
}

/// With what it needs of others.
fn with_images(job: &Job, jobs: &[Job], made: &[Option<BuildDone>]) -> Job {
    let mut job = job.clone();
    for (context, other) in std::mem::take(&mut job.needs) {
        let tag = jobs[other].spec.tags.first().map(String::as_str).unwrap_or_default();
        let digest = made[other].as_ref().map(|done| done.digest.as_str()).unwrap_or_default();
        job.contexts.insert(context, Source::Image(format!("{tag}@{digest}")));
    }
    job
}

/// Says what there is to say in the end.
fn tell(
    jobs: &[Job],
    made: Vec<BuildDone>,
    warnings: &[Vec<BuildWarning>],
    style: Style,
) -> anyhow::Result<Outcome> {
    if jobs.iter().any(|job| job.spec.check) {
        for (job, warnings) in jobs.iter().zip(warnings) {
            for warning in warnings {
                output::lines(&plain_lines(&job.warning(warning)))?;
            }
        }
        let count = warnings.iter().flatten().count();
        output::line(match count {
            0 => "Check complete, no warnings found.".to_owned(),
            1 => "Check complete, 1 warning has been found!".to_owned(),
            _ => format!("Check complete, {count} warnings have been found!"),
        })?;
        return Ok(match count {
            0 => Outcome::Done(made),
            _ => Outcome::Ended(ExitCode::FAILURE),
        });
    }
    if matches!(style, Style::Auto | Style::Plain | Style::Tty) {
        for (job, warnings) in jobs.iter().zip(warnings) {
            warnings.iter().for_each(|one| output::note(format!("warning: {}", job.warning(one))));
        }
        for (job, done) in jobs.iter().zip(&made).filter(|(job, _)| job.export.kind == Kind::Image)
        {
            let id = done.id.strip_prefix("sha256:").unwrap_or(&done.id);
            let names = if job.spec.tags.is_empty() {
                "an image without a name".to_owned()
            } else {
                job.spec.tags.join(", ")
            };
            output::note(format!("Built {names}: {}", output::short(id, false)));
        }
    }
    Ok(Outcome::Done(made))
}
