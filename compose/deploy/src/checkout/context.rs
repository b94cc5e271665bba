//! Opens the Dockerfile, contexts and secrets of a build in a commit.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use shoal_compose::ServiceBuild;
use shoal_proto::v1::{BuildSecret, BuildSpec};

use super::copied_paths::CopiedPaths;
use super::source::{MAX_TEXT_BYTES, first_existing, suggest_secret_file};
use super::tree::{Listing, Node, ROOT, Tree, Unfetched};
use crate::build::{BuildContext, Job, MAX_SECRET_BYTES, is_supported_cache, is_url};
use crate::default_files::DOCKERFILES;
use crate::{absolute, relative};

/// Maximum size of ignore rules, each of which is matched against every path.
const MAX_IGNORE_BYTES: usize = 64 << 10;

/// The source of a build context.
#[derive(Debug, Clone)]
pub(crate) enum Context {
    /// A real path in the repository, with rules in `.dockerignore` syntax.
    Dir {
        path: PathBuf,
        ignore: String,
    },
    Url(String),
    Image(String),
}

impl BuildContext for Context {
    fn image(reference: String) -> Self {
        Self::Image(reference)
    }
}

pub(super) fn open_job(tree: &Tree, build: &ServiceBuild) -> io::Result<Job<Context>> {
    if !build.ssh.is_empty() {
        return Err(io::Error::other(
            "a Git source has no SSH agent; pass a key as a build secret",
        ));
    }

    let mut spec = build.spec.clone();
    let mut main = open_context(tree, &build.context)?;
    set_dockerfile(tree, build, &mut main, &mut spec)?;
    if let Context::Dir { ignore, .. } = &main {
        spec.ignore = Some(ignore.clone());
    }

    for (id, path) in &build.secret_files {
        spec.secrets.push(BuildSecret {
            id: id.clone(),
            data: read(tree, path, MAX_SECRET_BYTES).map_err(suggest_secret_file)?,
        });
    }

    spec.cache_from.retain(|cache| is_supported_cache(cache));
    spec.cache_to.retain(|cache| is_supported_cache(cache));
    let epoch = spec.args.get("SOURCE_DATE_EPOCH").filter(|text| !text.is_empty());
    spec.source_date_epoch = epoch.map(|text| text.parse()).transpose().map_err(|_| {
        io::Error::other("invalid SOURCE_DATE_EPOCH: expected a Unix timestamp in seconds")
    })?;

    // The main context has the empty name.
    let mut contexts = BTreeMap::from([(String::new(), main)]);
    for (name, context) in &build.additional_contexts {
        if !context.starts_with("service:") {
            contexts.insert(name.clone(), open_context(tree, context)?);
        }
    }
    Ok(Job::new(build.name.clone(), spec, contexts))
}

/// Sets the Dockerfile and its name in `spec`. If the Dockerfile has its own ignore file, those
/// rules replace the rules of the `main` context.
fn set_dockerfile(
    tree: &Tree,
    build: &ServiceBuild,
    main: &mut Context,
    spec: &mut BuildSpec,
) -> io::Result<()> {
    // The default name also allows the fallbacks, such as `Containerfile`.
    let named = build.dockerfile.as_deref().filter(|name| *name != DOCKERFILES[0]);
    if spec.dockerfile.is_some() {
        spec.dockerfile_name = format!("{}.dockerfile_inline", build.name);
    } else if let Context::Dir { ignore, .. } = main {
        let name = named.or_else(|| first_existing(tree, &build.context, &DOCKERFILES));
        let path = absolute(&build.context, name.unwrap_or(DOCKERFILES[0]));
        spec.dockerfile = Some(read_text(tree, &path, MAX_TEXT_BYTES)?);
        spec.dockerfile_name = relative(ROOT, &path);
        if let Some(own) = ignore_rules(tree, &format!("{path}.dockerignore"))? {
            *ignore = own;
        }
    } else {
        spec.dockerfile_name = named.unwrap_or_default().to_owned();
    }
    Ok(())
}

fn open_context(tree: &Tree, text: &str) -> io::Result<Context> {
    if let Some(image) = text.strip_prefix("docker-image://") {
        return Ok(Context::Image(image.to_owned()));
    }
    if is_url(text) {
        return Ok(Context::Url(text.to_owned()));
    }

    // Asking for the directory itself would export all of it, although it may be unchanged.
    let ignore_file = absolute(text, ".dockerignore");
    if let Err(error) = tree.resolve(Path::new(&ignore_file))
        && error.kind() == ErrorKind::Unsupported
    {
        return Err(with_path(text)(error));
    }

    let (path, Node::Dir) = tree.find(text).map_err(with_path(text))? else {
        return Err(with_path(text)(ErrorKind::NotADirectory.into()));
    };
    let ignore = ignore_rules(tree, &ignore_file)?.unwrap_or_default();
    Ok(Context::Dir { path: path.to_owned(), ignore })
}

fn with_path(path: &str) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("cannot read {path}: {error}"))
}

fn read(tree: &Tree, path: &str, limit: usize) -> io::Result<Vec<u8>> {
    tree.find(path).and_then(|(_, node)| tree.load(node, limit)).map_err(with_path(path))
}

/// Reads a Dockerfile or an ignore file.
fn read_text(tree: &Tree, path: &str, limit: usize) -> io::Result<String> {
    shoal_dockerfile::decode(&read(tree, path, limit)?).map_err(with_path(path))
}

fn ignore_rules(tree: &Tree, path: &str) -> io::Result<Option<String>> {
    match read_text(tree, path, MAX_IGNORE_BYTES) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        text => text.map(Some),
    }
}

/// Checks that the archive has the contents of everything in the contexts of `job` that the build may
/// read. Returns the other entries that lack their contents, by absolute path.
pub(super) fn check_fetched(
    tree: &Tree,
    job: &Job<Context>,
) -> io::Result<BTreeMap<PathBuf, Unfetched>> {
    let mut unread = BTreeMap::new();
    let mut checked = Ok(());
    for (context_name, context) in &job.contexts {
        let Context::Dir { path: dir, ignore } = context else { continue };
        if recall(tree, context_name, dir, ignore).is_some() {
            continue;
        }
        let scan = tree.scan(dir, ignore)?;
        let dockerfile = job.spec.dockerfile.as_deref().filter(|_| context_name.is_empty());
        let copied = LazyCell::new(|| copied_paths(dockerfile?, &scan.symlinks));

        for name in &scan.unfetched {
            let path = dir.join(name);
            let Some(node) = tree.get(&path) else { continue };
            let Some(entry) = tree.unfetched(&path, node)? else { continue };
            // The commit's own files are among the build's inputs even if it does not read them.
            let is_own = matches!(entry, Unfetched::Deferred);
            if is_own || (*copied).as_ref().is_none_or(|copied| copied.reads(name)) {
                // The observer must learn of all entries, not only of the first.
                checked = checked.and(tree.check_fetched(&path, node));
            } else {
                unread.insert(path, entry);
            }
        }
    }

    let advice = "if the build does not need it, list it in .dockerignore";
    checked.map(|()| unread).map_err(|error| io::Error::other(format!("{error}; {advice}")))
}

/// Returns the hashes that an earlier sync has computed for the unchanged context `name`. They can only
/// start the hash of a build's inputs, as the main context does.
pub(super) fn recall(tree: &Tree, name: &str, dir: &Path, rules: &str) -> Option<Arc<Listing>> {
    name.is_empty().then(|| tree.recall(dir, rules))?
}

/// Returns what `dockerfile` reads of a context with `symlinks`, or `None` if that may be anything.
fn copied_paths(dockerfile: &str, symlinks: &[PathBuf]) -> Option<CopiedPaths> {
    let copied = CopiedPaths::parse(dockerfile)?;
    let follows_symlink = symlinks.iter().any(|name| copied.leads_through(name));
    (!follows_symlink).then_some(copied)
}
