//! Opens the sources of COPY and ADD: contexts, stages, images, URLs and Git repositories.

use std::sync::Arc;

use shoal_dockerfile::{Add, Copy, Ignore, Instruction, SourceLocation};

use super::StageBuilder;
use crate::build::MAIN_CONTEXT;
use crate::build::copy::instruction::{CopySource, MAX_OPEN_SOURCES, whole_source};
use crate::build::copy::layer::StepOutcome;
use crate::build::copy::plan;
use crate::build::error::{BuildError, at};
use crate::build::progress::StepReporter;
use crate::build::solve::solver::FileSource;
use crate::build::solve::stage_rootfs::StageRootfs;
use crate::build::source::context::OpenContext;
use crate::build::source::fetch;
use crate::build::source::git::{self, Repository};
use crate::oci::digest::Digest;

/// An opened source of COPY or ADD.
struct OpenSource {
    from: plan::Origin,
    ignore: Arc<Ignore>,
    /// The context, if the source is a build context. Keeps its files alive.
    storage: Option<OpenContext>,
    /// The layers, if the source is an image or a stage.
    layers: Option<StageRootfs>,
}

impl<'a> StageBuilder<'a> {
    pub(super) async fn copy(
        &self,
        instruction: &Instruction,
        copy: &Copy,
        step: &mut StepReporter,
    ) -> Result<StepOutcome, BuildError> {
        let location = &instruction.location;
        let mut paths = Vec::new();
        for text in &copy.files.sources {
            paths.push(text.expand(self.state.scope())?);
        }
        let resolved = match &copy.from {
            None => self.solver.context(MAIN_CONTEXT, &paths, location).await?,
            Some(from) => self.solver.resolve_from(self.number, from, &paths, location).await?,
        };
        let OpenSource { from, ignore, storage, layers } =
            self.open_source(resolved, location).await?;

        let mut sources = Vec::new();
        for path in paths {
            let from = from.clone();
            let ignore = Arc::clone(&ignore);
            let storage = storage.clone();
            sources.push(CopySource { from, ignore, path, unpacks: false, storage });
        }

        let request = self.copy_request(&copy.files, sources, copy.parents, location).await?;
        self.copy_files(instruction, request, layers, step).await
    }

    pub(super) async fn add(
        &self,
        instruction: &Instruction,
        add: &Add,
        step: &mut StepReporter,
    ) -> Result<StepOutcome, BuildError> {
        let location = &instruction.location;
        let scope = self.state.scope();
        let checksum = add.checksum.as_ref().map(|text| text.expand(scope)).transpose()?;

        let mut sources = Vec::new();
        let mut fetched = 0;
        for text in &add.files.sources {
            if fetched == MAX_OPEN_SOURCES {
                let message = format!(
                    "ADD supports at most {MAX_OPEN_SOURCES} URLs; split it into several instructions"
                );
                return Err(at(text.location())(message));
            }
            let path = text.expand(scope)?;
            let failed = |error: std::io::Error| text.location().error(format!("{path}: {error}"));

            if let Some(mut repository) = Repository::parse(&path) {
                // Only a deployer's build has a cache scope.
                let is_deployer = !self.solver.spec.cache_scope.is_empty();
                // SSH would authenticate with the keys of the node's root user.
                if is_deployer && !path.starts_with("http") {
                    let reason = "a deployer's build can clone only over HTTP or HTTPS";
                    return Err(failed(std::io::Error::other(reason)).into());
                }
                step.start().await;
                if let Some(commit) = &checksum {
                    repository.commit.clone_from(commit);
                }
                let keep_git = add.keep_git_dir.unwrap_or(false);
                let cloned = self.clone_source(&repository, keep_git).await;
                sources.push(cloned.map_err(failed)?);
                fetched += 1;
                continue;
            }

            if fetch::is_remote(&path) {
                step.start().await;
                let checksum: Option<Digest> = match &checksum {
                    Some(text) => Some(text.parse().map_err(at(location))?),
                    None => None,
                };
                let unpacks = add.unpack.unwrap_or(false);
                let downloaded = self.download_source(&path, checksum.as_ref(), unpacks).await;
                sources.push(downloaded.map_err(failed)?);
                fetched += 1;
                continue;
            }

            if checksum.is_some() {
                let message = "--checksum is only supported for URL and Git sources";
                return Err(at(text.location())(message));
            }
            let resolved =
                self.solver.context(MAIN_CONTEXT, std::slice::from_ref(&path), location).await?;
            let OpenSource { from, ignore, storage, .. } =
                self.open_source(resolved, location).await?;
            let unpacks = add.unpack.unwrap_or(true);
            sources.push(CopySource { from, ignore, path, unpacks, storage });
        }

        let keeps_parents = false;
        let request = self.copy_request(&add.files, sources, keeps_parents, location).await?;
        self.copy_files(instruction, request, None, step).await
    }

    /// Clones a Git repository as a source of ADD.
    async fn clone_source(
        &self,
        repository: &Repository,
        keep_git: bool,
    ) -> std::io::Result<CopySource> {
        let store = &self.solver.store;
        let ssrf_guard = &self.solver.ssrf_guard;
        let _permit = self.solver.fetches.acquire().await;
        let memory = self.solver.runner.git_memory_limit();
        let cloned = git::clone(store, repository, keep_git, ssrf_guard, &memory).await;
        cloned.map(whole_source)
    }

    /// Downloads a file as a source of ADD.
    async fn download_source(
        &self,
        url: &str,
        checksum: Option<&Digest>,
        unpacks: bool,
    ) -> std::io::Result<CopySource> {
        let store = &self.solver.store;
        let ssrf_guard = &self.solver.ssrf_guard;
        let _permit = self.solver.fetches.acquire().await;
        let (opened, name) = fetch::download(store, url, None, checksum, ssrf_guard).await?;

        // The path is used as a glob. Replace each special character with `?`, which matches it.
        let path = name.replace(['*', '?', '[', '\\'], "?");
        Ok(CopySource { path, unpacks, ..whole_source(opened) })
    }

    async fn open_source(
        &self,
        resolved: FileSource,
        location: &SourceLocation,
    ) -> Result<OpenSource, BuildError> {
        match resolved {
            FileSource::Context(context) => {
                let from = context.origin.clone();
                let ignore = Arc::clone(&context.ignore);
                Ok(OpenSource { from, ignore, storage: Some(context), layers: None })
            }
            FileSource::Files(files) => {
                let tree = files.tree(&self.solver.store).map_err(at(location))?;
                let from = plan::Origin { tree, keeps_owners: true, replaces: false };
                Ok(OpenSource { from, ignore: Arc::default(), storage: None, layers: Some(files) })
            }
        }
    }
}
