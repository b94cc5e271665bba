//! Gets the parts of a commit, the submodules and the LFS files that a project uses, and no others.
//!
//! Loading a project shows which of them it lacks. They are added to the archive, and the project is
//! loaded again, because an added file can name further ones.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use shoal_compose::Stack;
use shoal_proto::StatusExt as _;
use shoal_proto::git_lfs::LfsFile;
use shoal_proto::v1::{ErrorReason, GitMissingInputs, MissingGrant, StackSource};
use tonic::Status;

use super::draft::Parser;
use super::tree::{Observer, ROOT, Tree, Unfetched};
use super::{Checkout, LogSink, context};
use crate::{DeployError, shorten_paths};

/// Maximum number of times that one sync extends its archive. Each level of nested submodules or
/// included files takes one.
const MAX_ROUNDS: usize = 64;

/// Appends to the archive of a commit. An error with the code `Unavailable` is temporary.
#[tonic::async_trait(?Send)]
pub trait Fetcher: Send {
    /// Adds the commit's own files at and below `paths`, which are relative to the repository and need
    /// not exist. May instead replace the whole archive with all files of the commit.
    async fn export(&mut self, paths: Vec<PathBuf>) -> Result<(), Status>;

    /// Adds the files of the submodule at `path`, which is relative to the repository. An error with
    /// the reason [`ErrorReason::PermissionRequired`] names the grant that the source lacks.
    async fn add_submodule(&mut self, path: &Path) -> Result<(), Status>;

    /// Adds the contents of LFS pointer files.
    async fn add_lfs_files(&mut self, files: Vec<LfsFile>) -> Result<(), Status>;
}

/// Entries by their absolute path.
type Entries = BTreeMap<PathBuf, Unfetched>;

/// Completes the archive of one sync.
pub(super) struct Completer {
    stack: String,
    fetcher: Box<dyn Fetcher>,
    log: LogSink,
    attempted: BTreeSet<PathBuf>,
    /// The grants that required submodules lack.
    missing: GitMissingInputs,
    rounds: usize,
}

impl Completer {
    pub(super) fn new(stack: &str, fetcher: Box<dyn Fetcher>, log: LogSink) -> Self {
        Self {
            stack: stack.to_owned(),
            fetcher,
            log,
            attempted: BTreeSet::new(),
            missing: GitMissingInputs::default(),
            rounds: 0,
        }
    }

    /// Parses the project that `settings` selects, after fetching what it uses.
    ///
    /// # Errors
    /// Fails if the project is invalid, or reads something that cannot be fetched.
    pub(super) async fn parse(
        &mut self,
        parser: &Parser<'_>,
        settings: StackSource,
    ) -> Result<(Checkout, Stack), DeployError> {
        loop {
            let parsed = parser.parse(settings.clone()).await;
            if !self.fetch_for(parsed.as_ref().ok(), &parser.observer).await? {
                return parsed;
            }
        }
    }

    /// Fetches what `observer` has seen missing, and what a `project` that has loaded goes on to use.
    /// Returns whether the project must be loaded again. Missing grants fail it only once nothing else
    /// is required, so that one error lists them all.
    pub(super) async fn fetch_for(
        &mut self,
        project: Option<&(Checkout, Stack)>,
        observer: &Observer,
    ) -> Result<bool, Status> {
        let mut required = observer.take_wanted();
        let mut optional = Entries::new();
        if let Some((checkout, stack)) = project {
            probe_files(&checkout.tree, stack);
            required.extend(observer.take_wanted());
            probe_builds(&checkout.tree, stack, observer, &mut required, &mut optional);
            checkout.tree.reset_limits();
        }

        let deferred = required.iter().chain(&optional);
        let deferred = deferred.filter(|(_, entry)| matches!(entry, Unfetched::Deferred));
        let paths = deferred.filter_map(|(path, _)| path.strip_prefix(ROOT).ok());
        let paths = Vec::from_iter(paths.map(Path::to_owned));
        if !paths.is_empty() {
            self.start_round()?;
            // The export may discard the submodules and LFS files.
            self.attempted.clear();
            return self.fetcher.export(paths).await.map(|()| true);
        }

        // The required entries come first, so that the others cannot use up the fetch limit.
        required.retain(|path, _| !self.attempted.contains(path));
        optional.retain(|path, _| !self.attempted.contains(path));
        let is_required = !required.is_empty();
        if !is_required && self.missing.prevents_deploy() {
            let needs = self.missing.describe(&self.stack);
            return Err(Status::failed_precondition(format!("the commit {needs}")));
        }

        let entries = if is_required { required } else { optional };
        if entries.is_empty() {
            return Ok(false);
        }

        self.start_round()?;
        self.fetch(entries, is_required).await.map(|()| true)
    }

    fn start_round(&mut self) -> Result<(), Status> {
        self.rounds += 1;
        if self.rounds > MAX_ROUNDS {
            let message = format!("submodules and LFS files have more than {MAX_ROUNDS} levels");
            return Err(Status::invalid_argument(message));
        }
        Ok(())
    }

    async fn fetch(&mut self, entries: Entries, is_required: bool) -> Result<(), Status> {
        let mut files = Vec::new();
        for (path, entry) in entries {
            self.attempted.insert(path.clone());
            match entry {
                Unfetched::Submodule => self.fetch_submodule(&path, is_required).await?,
                Unfetched::LfsFile(file) => files.push(file),
                Unfetched::Deferred | Unfetched::InvalidPointer => {}
            }
        }

        let Some(first) = files.first() else { return Ok(()) };
        let subject = match files.len() - 1 {
            0 => format!("the LFS file {}", first.path.display()),
            others => format!("the LFS files {} and {others} more", first.path.display()),
        };
        (self.log)(&format!("Adding {subject}"));
        let added = self.fetcher.add_lfs_files(files).await;
        self.check(added, &subject, is_required)
    }

    /// Adds the submodule at the absolute `path`, or notes the grant that a required submodule lacks.
    async fn fetch_submodule(&mut self, path: &Path, is_required: bool) -> Result<(), Status> {
        let name = path.strip_prefix(ROOT).unwrap_or(path);
        (self.log)(&format!("Adding submodule {}", name.display()));
        let added = self.fetcher.add_submodule(name).await;

        let grant = added.as_ref().err().and_then(missing_grant);
        let Some(grant) = grant.filter(|_| is_required) else {
            let subject = format!("{} is a submodule that", path.display());
            return self.check(added, &subject, is_required);
        };
        if !self.missing.grants.iter().any(|known| known.grant == grant) {
            let reason = format!("credentials for submodule {}", name.display());
            self.missing.grants.push(MissingGrant { grant, reason, must_be_named: true });
        }
        Ok(())
    }

    /// Names `subject` in a failure, which is only logged unless the subject is required.
    fn check(
        &self,
        added: Result<(), Status>,
        subject: &str,
        is_required: bool,
    ) -> Result<(), Status> {
        let Err(error) = added else { return Ok(()) };
        let message = format!("{subject} cannot be fetched: {}", error.message());
        if is_required {
            return Err(Status::new(error.code(), message));
        }
        let warning = format!("warning: a build context is incomplete: {message}");
        (self.log)(&shorten_paths(ROOT, &warning));
        Ok(())
    }
}

/// Returns the grant that an error of a [`Fetcher`] asks for.
fn missing_grant(error: &Status) -> Option<String> {
    error.detail("name").filter(|_| error.reason() == ErrorReason::PermissionRequired)
}

/// Visits the secrets, configs and mounted files of `stack`, so that the tree's observer learns which
/// are missing. The deploy itself reports any other error.
fn probe_files(tree: &Tree, stack: &Stack) {
    let mounted = stack.paths.iter().map(|mount| &mount.path);
    for path in mounted.chain(stack.files.iter().map(|file| &file.path)) {
        let Ok((top, _)) = tree.find(path) else { continue };
        for (name, node) in tree.walk(top) {
            let checked = tree.check_fetched(&top.join(name), node);
            if checked.is_err_and(|error| error.kind() != ErrorKind::Unsupported) {
                return;
            }
        }
    }
}

/// Finds what the builds of `stack` lack. An entry that the Dockerfile does not name is `optional`:
/// only an ONBUILD instruction of a base image could read it. So are all entries of a build that runs
/// only if its image is missing.
fn probe_builds(
    tree: &Tree,
    stack: &Stack,
    observer: &Observer,
    required: &mut Entries,
    optional: &mut Entries,
) {
    for build in &stack.builds {
        let unread =
            context::open_job(tree, build).and_then(|job| context::check_fetched(tree, &job));
        optional.extend(unread.unwrap_or_default());
        match build.only_missing {
            true => optional.extend(observer.take_wanted()),
            false => required.extend(observer.take_wanted()),
        }
    }
}
