//! Makes jobs of what a compose file says of builds. All that is missing is told of at once, with its line.

use std::env;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use shoal_compose::ServiceBuild;
use shoal_proto::v1::{BuildSecret, BuildSpec};

use super::bases;
use crate::command::build::context::{Contexts, Held, Script, Source, is_address};
use crate::command::build::options::{caches, epoch};
use crate::command::build::run::Job;
use crate::command::build::secret;
use crate::command::stack::written::Written;
use crate::host::untrusted_path::Foreign;

/// One for each image: services that say the same of one have it together. `image`: what another service of the
/// file runs, which is not built now.
///
/// # Errors
/// Folders or files that can't be read.
pub(super) fn all(
    builds: &[&ServiceBuild],
    written: &Written,
    image: impl Fn(&str) -> Option<String>,
) -> anyhow::Result<Vec<Job>> {
    let mut different: Vec<&ServiceBuild> = Vec::new();
    for &build in builds {
        if !different.iter().any(|other| is_same(other, build)) {
            different.push(build);
        }
    }
    let foreign = foreign(builds, written);
    let (mut jobs, mut wrong) = (Vec::new(), Vec::new());
    for build in &different {
        match job(build, &foreign) {
            Ok(job) => jobs.push(job),
            Err(error) => wrong.push(build.diagnostic(format!("{error:#}")).to_string()),
        }
    }
    if !wrong.is_empty() {
        bail!("the images can't be built\n{}", wrong.join("\n"));
    }
    for (number, build) in different.iter().enumerate() {
        for (name, context) in &build.additional_contexts {
            let Some(other) = context.strip_prefix("service:") else { continue };
            let base = builds.iter().find(|build| build.name == other);
            let base = base.and_then(|base| different.iter().position(|one| is_same(one, base)));
            match (base, image(other)) {
                (Some(base), _) => drop(jobs[number].needs.insert(name.clone(), base)),
                (None, Some(image)) => {
                    jobs[number].contexts.insert(name.clone(), Source::Image(image));
                }
                (None, None) => {}
            }
        }
    }
    bases::find(&mut jobs);
    // One alone needs no name.
    if let [job] = &mut jobs[..] {
        job.name.clear();
    }
    Ok(jobs)
}

/// The folders whose links lead none of these builds anywhere.
pub(super) fn foreign(builds: &[&ServiceBuild], written: &Written) -> Foreign {
    let contexts =
        builds.iter().flat_map(|build| build.additional_contexts.values().chain([&build.context]));
    written.foreign().and(contexts)
}

fn is_same(one: &ServiceBuild, other: &ServiceBuild) -> bool {
    let parts = |build: &ServiceBuild| {
        let ServiceBuild {
            spec, context, additional_contexts, dockerfile, secret_files, ssh, ..
        } = build.clone();
        (spec, context, additional_contexts, dockerfile, secret_files, ssh)
    };
    parts(one) == parts(other)
}

fn job(build: &ServiceBuild, foreign: &Foreign) -> anyhow::Result<Job> {
    let (script, main) = open(build, foreign)?;
    let mut contexts = Contexts::from([(String::new(), main)]);
    for (name, context) in &build.additional_contexts {
        if !context.starts_with("service:") {
            contexts.insert(
                name.clone(),
                Source::parse(context, foreign).with_context(|| name.clone())?,
            );
        }
    }
    let mut secrets = build.spec.secrets.clone();
    for (id, path) in &build.secret_files {
        secrets.push(BuildSecret {
            id: id.clone(),
            data: secret::data(id, path, foreign.file(path))?,
        });
    }
    let ssh = build.ssh.iter().map(|(id, socket)| secret::ssh(id, socket, foreign));
    let spec = BuildSpec {
        dockerfile: script.text,
        dockerfile_name: script.name,
        ignore: script.ignore,
        secrets,
        ssh: ssh.collect::<Result<_, _>>()?,
        cache_from: caches("cache_from", &build.spec.cache_from),
        cache_to: caches("cache_to", &build.spec.cache_to),
        source_date_epoch: epoch(&build.spec.args)?,
        ..build.spec.clone()
    };
    Ok(Job::new(build.name.clone(), spec, contexts))
}

fn open(build: &ServiceBuild, foreign: &Foreign) -> anyhow::Result<(Script, Source)> {
    let inline = build.spec.dockerfile.clone().map(|text| Script {
        name: format!("{}.dockerfile_inline", build.name),
        text: Some(text),
        ignore: None,
    });
    // What the file does not say is one of the usual names.
    let file = build.dockerfile.as_deref().filter(|name| *name != "Dockerfile");
    if is_address(&build.context) {
        let there = || Script { name: file.unwrap_or_default().to_owned(), ..Script::default() };
        return Ok((inline.unwrap_or_else(there), Source::Address(build.context.clone())));
    }
    let folder = Path::new(&build.context);
    let held = Held::open(folder, foreign)?;
    let script = match inline {
        Some(script) => script,
        None => {
            let script = Script::of(folder, file.map(Path::new), foreign)?;
            Script { name: from_here(&folder.join(&script.name)), ..script }
        }
    };
    let source = held.source(&script);
    Ok((script, source))
}

/// A path as people in this folder would write it.
fn from_here(path: &Path) -> String {
    let here = env::current_dir().unwrap_or_else(|_| PathBuf::from("/"));
    path.strip_prefix(here).unwrap_or(path).display().to_string()
}
