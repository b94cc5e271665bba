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
use shoal_proto::v1::{
    ComposeProject, FileEntry, FileTree, GitCommit, GitSyncFindings, IneffectiveSetting,
    RegistryAuth, SourceBuild, StackSource,
};
use tonic::Status;

use super::additions::Additions;
use super::context::{self, Context};
use super::layout::Layout;
use super::tree::{Node, Observer, Tree};
use super::variables::StoredVariables;
use super::{Promotion, branch, findings};
use crate::build::Job;
use crate::stored_source::ENV_FILE;
use crate::upload::{Environment, limits};
use crate::{
    ArchiveWriter, DeployError, FileWalker, MAX_TREE_SIZE, ProjectEntry, ProjectSource,
    SourceError, TREE_ENTRY_OVERHEAD, TreeError, absolute,
};

/// Maximum size of a compose file, an env file or a Dockerfile.
pub(super) const MAX_TEXT_BYTES: usize = 4 << 20;
/// Maximum number of findings in a request, which is more than the leader lists.
const MAX_FINDINGS: usize = 200;

/// The project in a commit.
pub(crate) struct Checkout {
    pub(super) tree: Arc<Tree>,
    /// The project directory. As in Compose, it is that of the first compose file.
    dir: String,
    compose_files: Vec<SourceFile>,
    environment: Environment,
    variables: StoredVariables,
    ineffective_settings: Vec<IneffectiveSetting>,
    /// The number of the sync and the commit that it deploys.
    pub(super) sync: (u64, GitCommit),
    /// The hashes of each built image's inputs, by its first tag.
    pub(super) build_inputs: BTreeMap<String, SourceBuild>,
    pub(super) promotion: Option<Arc<Promotion>>,
}

impl Checkout {
    /// Parses the project that `settings` selects in `archive`.
    pub(crate) fn parse(
        name: &str,
        settings: StackSource,
        additions: &Additions,
        archive: OwnedFd,
        observer: Option<Observer>,
    ) -> Result<(Self, Stack), DeployError> {
        let base = settings.directory;
        let mut project = settings.project.unwrap_or_default();
        limits::check_project(&project)?;

        let mut tree = Tree::open(archive, observer).map_err(unusable("the commit", ""))?;
        // The source's directory must exist in the commit.
        tree.find(&base).map_err(unusable("the directory ", &base))?;
        let secret_files = add_secret_files(&mut tree, &base, &mut project)?;

        let stored = project.variables.clone();
        let layout = Layout::read(&tree, &base, &mut project, additions)?;
        let variables =
            StoredVariables::new(&tree, stored, [&base, &layout.dir], &project.env_files);
        let read = |path: &str| variables.read_text(&tree, path);

        let mut layout = layout.with_own_env_file(&tree, &base, &project)?;
        let mut stack = layout.load_with_home(name, &read)?;
        limits::check_stack(&stack)?;

        // Only the loaded project shows which service a domain belongs to.
        if let Some(file) = additions.domains_file(&layout.dir, &stack)? {
            layout.compose_files.push(file);
            stack = layout.load(name, &read)?;
        }
        if additions.is_preview() {
            branch::rename_builds(&tree, &mut stack);
        }
        let written = variables.write_files(&mut tree, &stack).map_err(unusable(ENV_FILE, ""))?;

        // An application may read any variable from a file that it is given.
        let mut ineffective = findings::hidden_variables(&variables.values, &stack);
        if written.is_empty() {
            ineffective.extend(findings::unused_variables(
                &variables.values,
                &project,
                &layout,
                &stack,
            ));
        }
        ineffective.extend(findings::unused_files(&tree, &secret_files, &layout, &stack));
        ineffective.extend(findings::unknown_profiles(&layout, &stack));
        ineffective.extend(findings::replaced_domains(&additions.domains, &stack));

        let checkout = Self {
            tree: Arc::new(tree),
            dir: layout.dir,
            compose_files: layout.compose_files,
            environment: layout.environment,
            variables,
            ineffective_settings: ineffective,
            sync: Default::default(),
            build_inputs: BTreeMap::new(),
            promotion: None,
        };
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

/// Moves the files of `project` into `tree`. Returns the name and the absolute path of each.
fn add_secret_files(
    tree: &mut Tree,
    base: &str,
    project: &mut ComposeProject,
) -> Result<Vec<(String, String)>, Status> {
    let mut added = Vec::new();
    for file in project.files.drain(..) {
        let path = absolute(base, &file.path);
        tree.add_secret(Path::new(&path), file.content)
            .map_err(unusable("the secret file ", &path))?;
        added.push((file.path, path));
    }
    Ok(added)
}

/// Returns a function that converts an error about `path`. The message has `kind` directly before
/// `path`.
pub(super) fn unusable(kind: &str, path: &str) -> impl FnOnce(io::Error) -> Status {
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

pub(super) fn read_text(tree: &Tree, path: &str) -> io::Result<String> {
    let (_, node) = tree.find(path)?;
    shoal_compose::text::decode(&tree.load(node, MAX_TEXT_BYTES)?)
}

/// Returns the first of `names` that `dir` has, even if it is unusable.
pub(super) fn first_existing<'a>(tree: &Tree, dir: &str, names: &[&'a str]) -> Option<&'a str> {
    let is_missing = |error: io::Error| error.kind() == ErrorKind::NotFound;
    names.iter().copied().find(|name| !tree.find(&absolute(dir, name)).is_err_and(is_missing))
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

    fn git_findings(&self) -> Option<GitSyncFindings> {
        let settings = self.ineffective_settings.iter().take(MAX_FINDINGS);
        Some(GitSyncFindings { ineffective_settings: settings.cloned().collect() })
    }

    fn build_inputs(&self, build: &ServiceBuild) -> Option<SourceBuild> {
        let hashes = build.spec.tags.first().and_then(|tag| self.build_inputs.get(tag));
        Some(SourceBuild { service: build.name.clone(), ..hashes.cloned().unwrap_or_default() })
    }

    fn tested_digest(&self, image: &str) -> Option<&str> {
        self.promotion.as_ref()?.release.pulled.get(image).map(String::as_str)
    }

    fn read_text(&self, path: &str) -> io::Result<String> {
        self.variables.read_text(&self.tree, path)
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
                Node::File { .. } | Node::Secret(_) | Node::Deferred => {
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

    fn walk_files(&self, _: &Stack, path: &str) -> io::Result<FileWalker> {
        let tree = Arc::clone(&self.tree);
        let top = self.tree.find(path)?.0.to_owned();
        Ok(Box::new(move |visit| {
            for (name, node) in tree.walk(&top) {
                match (node, node.size()) {
                    (Node::Symlink(target), _) => visit(name, ProjectEntry::Symlink(target))?,
                    (Node::Deferred, _) => tree.check_fetched(&top.join(name), node)?,
                    (_, Some(size)) => {
                        let digest = Some(tree.hash(&[], node)?);
                        let mut reader = tree.reader(node)?;
                        let mode = node.mode();
                        visit(
                            name,
                            ProjectEntry::File { mode, size, digest, reader: &mut reader },
                        )?;
                    }
                    _ if name.as_os_str().is_empty() => {}
                    _ => visit(name, ProjectEntry::Dir)?,
                }
            }
            Ok(())
        }))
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
