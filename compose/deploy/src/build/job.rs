//! Converts the `build` sections of services to build jobs.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::PathBuf;

use shoal_compose::{Errors, ServiceBuild, Stack};
use shoal_proto::v1::BuildSpec;

use super::stack_builds::has_current_builder;
use super::{base_image_order, image_of};
use crate::{DeployError, ProjectSource};

/// Maximum size of a build secret, as in BuildKit.
pub const MAX_SECRET_BYTES: usize = 500 << 10;
/// Maximum number of tags for which jobs share one build. A list in a request may have 1,000 items.
const MAX_SHARED_TAGS: usize = 500;

/// Returns whether Docker treats `text` as a remote context (moby,
/// `builder/remotecontext/urlutil`).
#[must_use]
pub fn is_url(text: &str) -> bool {
    const PREFIXES: [&str; 6] = ["http://", "https://", "git://", "ssh://", "git@", "github.com/"];
    PREFIXES.iter().any(|prefix| text.starts_with(prefix))
}

/// Returns whether the builder supports the type of an entry in `cache_from` or `cache_to`.
#[must_use]
pub fn is_supported_cache(text: &str) -> bool {
    let kind = text.split(',').find_map(|field| field.strip_prefix("type="));
    matches!(kind, None | Some("registry" | "inline"))
}

/// A build context as a [`ProjectSource`] represents it.
pub trait BuildContext: Clone {
    /// Returns a context that consists of an image's files.
    fn image(reference: String) -> Self;
}

/// An image to be built.
#[derive(Debug, Clone)]
pub struct Job<C> {
    /// Label for this job's steps. Empty if there is only one job.
    pub name: String,
    /// Build spec, without the contexts, the SSH agents and the output.
    pub spec: BuildSpec,
    /// The contexts by name. The main context's name is empty.
    pub contexts: BTreeMap<String, C>,
    /// Maps a context name to the index of the job whose image provides it.
    pub needs: BTreeMap<String, usize>,
    /// The SSH agents to forward, by ID.
    pub ssh: BTreeMap<String, SshSocket>,
    /// The index of the first job that builds the same image under other tags.
    pub twin: Option<usize>,
}

/// The socket of an SSH agent on the client's machine.
#[derive(Debug, Clone)]
pub struct SshSocket {
    /// Canonical path.
    pub path: PathBuf,
    /// Device and inode numbers, which reveal a replaced socket.
    pub identity: (u64, u64),
}

impl<C> Job<C> {
    /// Creates a job that depends on no other job.
    pub fn new(name: String, spec: BuildSpec, contexts: BTreeMap<String, C>) -> Self {
        Self { name, spec, contexts, needs: BTreeMap::new(), ssh: BTreeMap::new(), twin: None }
    }

    /// Makes this job also give its image the names and owners of the job `twin`.
    pub fn add_names(&mut self, twin: &BuildSpec) {
        let spec = &mut self.spec;
        for tag in &twin.tags {
            if !spec.tags.contains(tag) {
                spec.tags.push(tag.clone());
            }
        }
        spec.owners.extend(twin.owners.iter().cloned());
        if has_current_builder(spec) {
            spec.service_tags.extend(twin.tags.first().cloned());
        }
    }
}

/// Returns one job for each distinct build in `builds`, with the dependencies between the jobs.
///
/// # Errors
/// Returns [`DeployError::InvalidBuild`] with a diagnostic for each build whose inputs cannot be
/// opened.
pub fn jobs<S: ProjectSource>(
    source: &S,
    stack: &Stack,
    builds: &[&ServiceBuild],
) -> Result<Vec<Job<S::Context>>, DeployError> {
    let mut distinct: Vec<&ServiceBuild> = Vec::new();
    for &build in builds {
        if !distinct.iter().any(|other| is_same(other, build)) {
            distinct.push(build);
        }
    }

    let mut jobs = open_jobs(source, stack, &distinct)?;

    // A context "service:NAME" is the result of that service's job, or else the service's image.
    for (number, build) in distinct.iter().enumerate() {
        for (name, context) in &build.additional_contexts {
            let Some(service) = context.strip_prefix("service:") else { continue };
            let base = builds.iter().find(|other| other.name == service);
            let base_job =
                base.and_then(|base| distinct.iter().position(|other| is_same(other, base)));
            if let Some(base_job) = base_job {
                jobs[number].needs.insert(name.clone(), base_job);
            } else if let Some(image) = image_of(stack, service) {
                jobs[number].contexts.insert(name.clone(), S::Context::image(image));
            }
        }
    }
    base_image_order::add_dependencies(&mut jobs);
    find_twins(&mut jobs, &distinct);

    // A lone job needs no label.
    if let [job] = &mut jobs[..] {
        job.name.clear();
    }
    Ok(jobs)
}

/// Opens the inputs of each build, and reports all builds for which that fails.
fn open_jobs<S: ProjectSource>(
    source: &S,
    stack: &Stack,
    builds: &[&ServiceBuild],
) -> Result<Vec<Job<S::Context>>, DeployError> {
    let mut jobs = Vec::new();
    let mut errors = Errors::default();
    for (build, opened) in builds.iter().zip(source.open_builds(stack, builds)) {
        match opened {
            Ok(job) => jobs.push(job),
            Err(error) => errors.push(build.diagnostic(with_causes(&*error))),
        }
    }

    if !errors.as_slice().is_empty() {
        return Err(DeployError::InvalidBuild { errors });
    }
    Ok(jobs)
}

/// Links each job to the first one that differs only in its tags. `builds` are the jobs' sections.
fn find_twins<C>(jobs: &mut [Job<C>], builds: &[&ServiceBuild]) {
    // The index of each job that starts a build, and the number of tags in that build.
    let mut firsts: Vec<(usize, usize)> = Vec::new();
    for (number, build) in builds.iter().enumerate() {
        let own_tags = build.spec.tags.len();
        let found = firsts.iter_mut().find(|(first, tags)| {
            *tags + own_tags <= MAX_SHARED_TAGS
                && jobs[*first].needs == jobs[number].needs
                && has_same_inputs(builds[*first], build)
        });
        match found {
            Some((first, tags)) => {
                *tags += own_tags;
                jobs[number].twin = Some(*first);
            }
            None => firsts.push((number, own_tags)),
        }
    }
}

fn is_same(left: &ServiceBuild, right: &ServiceBuild) -> bool {
    left.spec.tags == right.spec.tags && has_same_inputs(left, right)
}

fn has_same_inputs(left: &ServiceBuild, right: &ServiceBuild) -> bool {
    let untagged = |build: &ServiceBuild| BuildSpec { tags: Vec::new(), ..build.spec.clone() };
    left.context == right.context
        && left.additional_contexts == right.additional_contexts
        && left.dockerfile == right.dockerfile
        && left.secret_files == right.secret_files
        && left.ssh == right.ssh
        && untagged(left) == untagged(right)
}

/// Formats an error and its causes on one line.
fn with_causes(error: &(dyn Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |&error| error.source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
