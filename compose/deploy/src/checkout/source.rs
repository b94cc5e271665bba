//! The [`ProjectSource`] for a commit.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use shoal_compose::{Errors, LoadOptions, ServiceBuild, SourceFile, Stack};
use shoal_proto::Timestamp;
use shoal_proto::v1::file_entry::Content;
use shoal_proto::v1::{FileEntry, FileTree, GitCommit, RegistryAuth, StackSource};
use tokio::sync::watch;
use tonic::Status;

use super::context::{self, Context};
use super::tree::{Node, Tree};
use crate::build::Job;
use crate::default_files::{COMPOSE_FILES, OVERRIDE_FILES, files_from_env};
use crate::upload::{Environment, limits};
use crate::{
    ArchiveWriter, DeployError, FileVisitor, MAX_TREE_SIZE, ProjectSource, SourceError,
    TREE_ENTRY_OVERHEAD, TreeError, absolute,
};

/// Maximum size of a compose file, an env file or a Dockerfile.
pub(super) const MAX_TEXT_BYTES: usize = 4 << 20;

/// The project in a commit.
pub(crate) struct Checkout {
    pub(super) tree: Arc<Tree>,
    /// The project directory. As in Compose, it is that of the first compose file.
    dir: String,
    compose_files: Vec<SourceFile>,
    environment: Environment,
    /// The number of the sync and the commit that it deploys.
    pub(super) sync: (u64, GitCommit),
    /// The hash of each built image's inputs, by its first tag.
    pub(super) build_inputs: BTreeMap<String, String>,
}

impl Checkout {
    /// Parses the project that `settings` selects in `archive`. Reading stops when `caller` closes.
    pub(crate) fn parse(
        name: &str,
        settings: StackSource,
        archive: OwnedFd,
        caller: Option<watch::Receiver<()>>,
    ) -> Result<(Self, Stack), DeployError> {
        let base = settings.directory;
        let mut project = settings.project.unwrap_or_default();
        limits::check_project(&project)?;

        let mut tree = Tree::open(archive, caller).map_err(unusable("the commit", ""))?;
        // The source's directory must exist in the commit.
        tree.find(&base).map_err(unusable("the directory ", &base))?;
        for file in project.files.drain(..) {
            let path = absolute(&base, &file.path);
            tree.add_secret(Path::new(&path), file.content)
                .map_err(unusable("the secret file ", &path))?;
        }

        project.variables.entry("PWD".to_owned()).or_insert_with(|| base.clone());
        project.env_files.iter_mut().for_each(|path| *path = absolute(&base, path));
        let dir_of = |files: &[String]| {
            files
                .first()
                .map_or_else(|| base.clone(), |first| absolute(&absolute(&base, first), ".."))
        };
        let environment = Environment::read(&dir_of(&project.compose_files), &project, &|path| {
            read_text(&tree, path).map_err(suggest_secret_file)
        })?;

        if project.compose_files.is_empty() {
            project.compose_files = discover_files(&tree, &base, &environment)?;
            limits::check_project(&project)?;
        }
        let mut compose_files = Vec::new();
        for path in project.compose_files.iter().map(|name| absolute(&base, name)) {
            let text = read_text(&tree, &path).map_err(unusable("the compose file ", &path))?;
            compose_files.push(SourceFile::new(path, text));
        }

        let checkout = Self {
            tree: Arc::new(tree),
            dir: dir_of(&project.compose_files),
            compose_files,
            environment,
            sync: Default::default(),
            build_inputs: BTreeMap::new(),
        };
        let stack = crate::load(&checkout, Some(name))?;
        limits::check_stack(&stack)?;
        Ok((checkout, stack))
    }

    /// Fails if a mounted path leaves the repository or has contents that were not fetched. It would
    /// otherwise count as missing, and become an empty volume.
    pub(super) fn check_mounts(&self, stack: &Stack) -> Result<(), DeployError> {
        let mut errors = Errors::default();
        for mount in &stack.paths {
            let checked = self.tree.find(&mount.path).and_then(|(top, _)| {
                self.tree
                    .walk(top)
                    .try_for_each(|(name, node)| self.tree.check_fetched(&top.join(name), node))
            });
            if let Some(error) = checked.err().filter(|error| error.kind() != ErrorKind::NotFound) {
                errors.push(mount.diagnostic(format!("cannot mount {}: {error}", mount.path)));
            }
        }
        errors.into_result(()).map_err(|errors| DeployError::InvalidProject { errors })
    }
}

/// Returns a function that converts an error about `path`. The message has `kind` directly before
/// `path`.
fn unusable(kind: &str, path: &str) -> impl FnOnce(io::Error) -> Status {
    move |error| Status::invalid_argument(format!("cannot use {kind}{path}: {error}"))
}

/// Adds advice to the error for a missing file, which may have been kept out of Git on purpose.
pub(super) fn suggest_secret_file(error: io::Error) -> io::Error {
    if error.kind() != ErrorKind::NotFound {
        return error;
    }
    let advice = "store it with the source instead of committing it (--secret-file PATH=FILE)";
    io::Error::new(ErrorKind::NotFound, format!("{error}; if it is secret, {advice}"))
}

fn read_text(tree: &Tree, path: &str) -> io::Result<String> {
    let (_, node) = tree.find(path)?;
    let text = String::from_utf8(tree.load(node, MAX_TEXT_BYTES)?);
    text.map_err(|_| io::Error::new(ErrorKind::InvalidData, "the file is not valid UTF-8"))
}

/// Returns the first of `names` that `dir` has, even if it is unusable.
pub(super) fn first_existing<'a>(tree: &Tree, dir: &str, names: &[&'a str]) -> Option<&'a str> {
    let is_missing = |error: io::Error| error.kind() == ErrorKind::NotFound;
    names.iter().copied().find(|name| !tree.find(&absolute(dir, name)).is_err_and(is_missing))
}

/// Returns the compose files that the environment names, or else the default file and its override
/// file.
fn discover_files(
    tree: &Tree,
    dir: &str,
    environment: &Environment,
) -> Result<Vec<String>, Status> {
    if let Some(files) = files_from_env(&environment.variables).filter(|files| !files.is_empty()) {
        return Ok(files.into_iter().map(str::to_owned).collect());
    }
    let main = first_existing(tree, dir, &COMPOSE_FILES).ok_or_else(|| {
        Status::invalid_argument(format!(
            "the commit has no compose file such as {dir}/compose.yaml; set the source's directory \
             or compose files"
        ))
    })?;
    Ok([main]
        .into_iter()
        .chain(first_existing(tree, dir, &OVERRIDE_FILES))
        .map(str::to_owned)
        .collect())
}

impl ProjectSource for Checkout {
    type Context = Context;

    fn compose_files(&self) -> Vec<SourceFile> {
        self.compose_files.clone()
    }

    fn load_options<'a>(&'a self, name: Option<&'a str>) -> LoadOptions<'a> {
        self.environment.load_options(name, &self.dir)
    }

    /// Omits secret files, so that a revision stores only those of their variables that it uses.
    fn env_files(&self) -> Vec<SourceFile> {
        let is_committed =
            |file: &&SourceFile| matches!(self.tree.find(&file.path), Ok((_, Node::File { .. })));
        self.environment.files.iter().filter(is_committed).cloned().collect()
    }

    fn git_sync(&self) -> Option<(u64, GitCommit)> {
        Some(self.sync.clone())
    }

    fn build_inputs(&self, build: &ServiceBuild) -> Option<&str> {
        self.build_inputs.get(build.spec.tags.first()?).map(String::as_str)
    }

    fn read_text(&self, path: &str) -> io::Result<String> {
        read_text(&self.tree, path).map_err(suggest_secret_file)
    }

    fn read_file(&self, _: &Stack, path: &str, limit: usize) -> io::Result<Vec<u8>> {
        let (_, node) = self.tree.find(path).map_err(suggest_secret_file)?;
        self.tree.load(node, limit)
    }

    fn is_dir(&self, path: &str) -> io::Result<bool> {
        Ok(matches!(self.tree.find(path)?.1, Node::Dir))
    }

    fn is_modified_since(&self, _: &str, _: SystemTime) -> bool {
        false
    }

    fn read_tree(&self, _: &Stack, path: &str) -> Result<FileTree, TreeError> {
        let unreadable = |error: io::Error| TreeError::Unreadable { why: error.to_string() };
        let (top, _) = self.tree.find(path).map_err(unreadable)?;

        // Check the size before loading any contents.
        let mut metadata_bytes = 0;
        let mut content_bytes = 0_u64;
        for (name, node) in self.tree.walk(top) {
            let link = if let Node::Symlink(target) = node { target.as_os_str().len() } else { 0 };
            metadata_bytes += (TREE_ENTRY_OVERHEAD + name.as_os_str().len() + link) as u64;
            content_bytes = content_bytes.saturating_add(node.size().unwrap_or(0));
            if content_bytes.saturating_add(metadata_bytes) > MAX_TREE_SIZE as u64 {
                return Err(TreeError::TooLarge);
            }
        }
        self.tree.reserve(metadata_bytes).map_err(unreadable)?;

        let entries = self.tree.walk(top).map(|(name, node)| {
            let content = match node {
                Node::Dir | Node::Submodule => None,
                Node::Symlink(target) => Some(Content::Link(target.as_os_str().as_bytes().into())),
                Node::File { .. } | Node::Secret(_) => {
                    Some(Content::Data(self.tree.load(node, MAX_TREE_SIZE)?))
                }
            };
            Ok(FileEntry {
                path: name.as_os_str().as_bytes().into(),
                mode: node.mode(),
                modified_at: Some(Timestamp { seconds: self.tree.mtime as i64, nanos: 0 }),
                content,
                ..FileEntry::default()
            })
        });
        Ok(FileTree { entries: entries.collect::<io::Result<_>>().map_err(unreadable)? })
    }

    fn archive(&self, _: &Stack, path: &str, with_times: bool) -> io::Result<ArchiveWriter> {
        let tree = Arc::clone(&self.tree);
        let top = self.tree.find(path)?.0.to_owned();
        // The walk yields `path` itself with an empty name, which an archive entry cannot have.
        let root_name = PathBuf::from(if self.is_dir(path)? {
            "."
        } else {
            path.rsplit('/').next().unwrap_or(path)
        });
        Ok(Box::new(move |output| {
            let mut entries = tree.walk(&top).map(|(name, node)| {
                (if name.as_os_str().is_empty() { root_name.as_path() } else { name }, node)
            });
            tree.pack(&mut entries, if with_times { tree.mtime } else { 0 }, output)
        }))
    }

    fn visit_files(&self, _: &Stack, path: &str, visit: FileVisitor<'_>) -> io::Result<()> {
        let (top, _) = self.tree.find(path)?;
        for (name, node) in self.tree.walk(top) {
            if let Some((name, size)) = name.to_str().zip(node.size()) {
                visit(name, node.mode(), size, &mut self.tree.reader(node)?)?;
            }
        }
        Ok(())
    }

    fn writing_service(&self, _: &Stack, _: &str) -> Option<String> {
        None
    }

    fn is_untrusted(&self, _: &Stack, _: &str) -> bool {
        false
    }

    fn boot_id(&self) -> Option<String> {
        None
    }

    fn credentials(&self, _: &str) -> Option<RegistryAuth> {
        None
    }

    fn open_builds(
        &self,
        _: &Stack,
        builds: &[&ServiceBuild],
    ) -> Vec<Result<Job<Context>, SourceError>> {
        builds.iter().map(|build| Ok(context::open_job(&self.tree, build)?)).collect()
    }
}
