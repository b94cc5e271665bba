//! Opens the Dockerfile, contexts and secrets of a service's build on the local disk.

use std::env;
use std::path::{Path, PathBuf};

use anyhow::Context;
use shoal_compose::{ServiceBuild, Stack};
use shoal_proto::v1::{BuildSecret, BuildSpec};

use crate::command::build::context::{ContextDir, Contexts, Dockerfile, Source, is_url};
use crate::command::build::options::{caches, epoch};
use crate::command::build::run::Job;
use crate::command::build::secret;
use crate::command::stack::writable_dirs::WritableMounts;
use crate::host::untrusted_path::UntrustedDirs;

/// Returns the directories whose symlinks these builds must not trust: build contexts and writable
/// mounts.
pub(in crate::command::stack) fn untrusted_dirs(
    stack: &Stack,
    builds: &[&ServiceBuild],
) -> UntrustedDirs {
    let contexts =
        builds.iter().flat_map(|build| build.additional_contexts.values().chain([&build.context]));
    WritableMounts::from_stack(stack).untrusted_dirs().with(contexts)
}

pub(super) fn job(build: &ServiceBuild, untrusted: &UntrustedDirs) -> anyhow::Result<Job> {
    let (script, main) = open(build, untrusted)?;
    let mut contexts = Contexts::from([(String::new(), main)]);
    for (name, context) in &build.additional_contexts {
        if !context.starts_with("service:") {
            contexts.insert(
                name.clone(),
                Source::parse(context, untrusted).with_context(|| name.clone())?,
            );
        }
    }

    let mut secrets = build.spec.secrets.clone();
    for (id, path) in &build.secret_files {
        secrets.push(BuildSecret {
            id: id.clone(),
            data: secret::read_file(id, path, untrusted.open_file(path))?,
        });
    }

    let ssh = build.ssh.iter().map(|(id, socket)| secret::ssh(id, socket, untrusted));
    let spec = BuildSpec {
        dockerfile: script.text,
        dockerfile_name: script.name,
        ignore: script.ignore,
        secrets,
        cache_from: caches("cache_from", &build.spec.cache_from),
        cache_to: caches("cache_to", &build.spec.cache_to),
        source_date_epoch: epoch(&build.spec.args)?,
        ..build.spec.clone()
    };
    Ok(Job { ssh: ssh.collect::<Result<_, _>>()?, ..Job::new(build.name.clone(), spec, contexts) })
}

fn open(build: &ServiceBuild, untrusted: &UntrustedDirs) -> anyhow::Result<(Dockerfile, Source)> {
    let inline = build.spec.dockerfile.clone().map(|text| Dockerfile {
        name: format!("{}.dockerfile_inline", build.name),
        text: Some(text),
        ignore: None,
    });

    // The default name also allows the fallbacks, such as `Containerfile`.
    let file = build.dockerfile.as_deref().filter(|name| *name != "Dockerfile");
    if is_url(&build.context) {
        let from_context =
            || Dockerfile { name: file.unwrap_or_default().to_owned(), ..Dockerfile::default() };
        return Ok((inline.unwrap_or_else(from_context), Source::Url(build.context.clone())));
    }

    let dir = Path::new(&build.context);
    let context_dir = ContextDir::open(dir, untrusted)?;
    let script = match inline {
        Some(script) => script,
        None => {
            let script = Dockerfile::from_context(dir, file.map(Path::new), untrusted)?;
            Dockerfile { name: display_relative(&dir.join(&script.name)), ..script }
        }
    };
    let source = context_dir.source(&script);
    Ok((script, source))
}

/// Formats `path` relative to the working directory if it is inside it.
fn display_relative(path: &Path) -> String {
    let here = env::current_dir().unwrap_or_else(|_| PathBuf::from("/"));
    path.strip_prefix(here).unwrap_or(path).display().to_string()
}
