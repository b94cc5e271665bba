//! The [`ProjectSource`] for a project on the local disk.

mod archive;
pub(super) mod build_job;
mod file_tree;
mod written_files;

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::{Duration, SystemTime};

use shoal_compose::{LoadOptions, ServiceBuild, SourceFile, Stack};
use shoal_deploy::{ArchiveWriter, DeployError, FileWalker, ProjectSource, SourceError, TreeError};
use shoal_proto::v1::{FileTree, RegistryAuth, StackSource};

use super::exported::MANIFEST;
use super::files::ProjectInput;
use super::writable_dirs::WritableMounts;
use crate::command::build::context::Source;
use crate::command::build::run::Job;
use crate::host::credentials;
use crate::host::untrusted_path::{ResolveMode, is_in_volume, read_all};

/// How long after its creation a file may still be receiving its initial content.
const INITIAL_WRITE_PERIOD: Duration = Duration::from_millis(100);

impl ProjectSource for ProjectInput {
    type Context = Source;

    fn compose_files(&self) -> Vec<SourceFile> {
        self.exported.as_ref().map_or_else(
            || self.sources.clone(),
            |exported| exported.with_original_paths(&self.sources),
        )
    }

    fn env_files(&self) -> Vec<SourceFile> {
        self.exported.as_ref().map_or_else(
            || self.env_files.clone(),
            |exported| exported.with_original_paths(&self.env_files),
        )
    }

    fn overrides(&self) -> Option<&BTreeMap<String, String>> {
        Some(&self.exported.as_ref()?.manifest.variables)
    }

    fn pinned_image(&self, build: &ServiceBuild, fingerprint: &str) -> Option<&str> {
        self.exported.as_ref()?.pinned_image(build, fingerprint)
    }

    fn inherited(&self, path: &str) -> Option<&StackSource> {
        self.exported.as_ref()?.inherited(path)
    }

    fn is_omitted(&self, path: &str) -> bool {
        self.exported.as_ref().is_some_and(|exported| exported.is_omitted(path))
    }

    fn load_options<'a>(&'a self, name: Option<&'a str>) -> LoadOptions<'a> {
        self.options(name)
    }

    fn read_text(&self, path: &str) -> io::Result<String> {
        self.reader()(path)
    }

    fn read_file(&self, stack: &Stack, path: &str, limit: usize) -> io::Result<Vec<u8>> {
        let file = WritableMounts::from_stack(stack).open_or_warn(&self.locate(path))?;
        if file.metadata()?.is_dir() {
            return Err(ErrorKind::IsADirectory.into());
        }
        Ok(read_all(file, limit as u64)?.ok_or(ErrorKind::FileTooLarge)?)
    }

    fn is_dir(&self, path: &str) -> io::Result<bool> {
        let deployed = self.inherited(path).and_then(|old| {
            old.mounts
                .iter()
                .find(|mount| shoal_deploy::absolute(&old.directory, &mount.path) == path)
        });
        deployed.map_or_else(
            || Ok(fs::metadata(self.locate(path))?.is_dir()),
            |mount| Ok(!mount.is_file),
        )
    }

    fn is_modified_since(&self, path: &str, time: SystemTime) -> bool {
        let times = fs::metadata(path).and_then(|file| Ok((file.created(), file.modified()?)));
        match times {
            Ok((Ok(created), modified)) if created > time => {
                modified.duration_since(created).is_ok_and(|later| later > INITIAL_WRITE_PERIOD)
            }
            Ok((_, modified)) => modified > time,
            Err(_) => true,
        }
    }

    fn is_empty_dir(&self, path: &str) -> bool {
        written_files::is_empty_dir(Path::new(path))
    }

    fn lacks_writes(&self, path: &str, earlier: &str, time: SystemTime) -> bool {
        written_files::lacks_writes(Path::new(path), Path::new(earlier), time).unwrap_or(true)
    }

    fn read_tree(&self, stack: &Stack, path: &str) -> Result<FileTree, TreeError> {
        if self.inherited(path).is_some() {
            return Err(TreeError::Missing);
        }
        let found = WritableMounts::from_stack(stack)
            .untrusted_dirs()
            .resolve(Path::new(&self.locate(path)), ResolveMode::Follow);
        let found = found.map_err(|error| TreeError::Unreadable { why: error.to_string() })?;
        if is_in_volume(&found.real) {
            return Err(TreeError::InVolume);
        }
        let mut tree = file_tree::read(&found)?;
        tree.entries.retain(|entry| entry.path != MANIFEST.as_bytes());
        Ok(tree)
    }

    fn real_path(&self, stack: &Stack, path: &str) -> Option<String> {
        let untrusted = WritableMounts::from_stack(stack).untrusted_dirs();
        let found = untrusted.resolve(Path::new(path), ResolveMode::Follow).ok()?;
        found.real.to_str().map(str::to_owned)
    }

    fn walk_files(&self, stack: &Stack, path: &str) -> io::Result<FileWalker> {
        let untrusted = WritableMounts::from_stack(stack).untrusted_dirs();
        archive::walk_files(&untrusted.resolve(Path::new(&self.locate(path)), ResolveMode::Follow)?)
    }

    fn archive(&self, stack: &Stack, path: &str, with_times: bool) -> io::Result<ArchiveWriter> {
        let path = self.locate(path);
        let (path, mounts) = (Path::new(&path), WritableMounts::from_stack(stack));
        let found = mounts.untrusted_dirs().resolve(path, ResolveMode::Follow)?;
        archive::open(&found, path.file_name().unwrap_or_default().into(), with_times)
    }

    fn writing_service(&self, stack: &Stack, path: &str) -> Option<String> {
        WritableMounts::from_stack(stack).writer_of(Path::new(path)).map(str::to_owned)
    }

    fn is_untrusted(&self, stack: &Stack, path: &str) -> bool {
        WritableMounts::from_stack(stack).is_untrusted(path)
    }

    fn boot_id(&self) -> Option<String> {
        // The data stays where it is, even if an export is deployed on a node.
        if self.exported.is_some() {
            return None;
        }
        Some(fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?.trim().to_owned())
    }

    fn credentials(&self, image: &str) -> Option<RegistryAuth> {
        credentials::for_image(image)
    }

    fn open_builds(
        &self,
        stack: &Stack,
        builds: &[&ServiceBuild],
    ) -> Vec<Result<Job, SourceError>> {
        let locate = |build: &&ServiceBuild| match &self.exported {
            Some(exported) => exported.locate_build(build),
            None => Ok((*build).clone()),
        };
        let builds: Vec<anyhow::Result<ServiceBuild>> = builds.iter().map(locate).collect();

        let untrusted = build_job::untrusted_dirs(stack, &Vec::from_iter(builds.iter().flatten()));
        builds.into_iter().map(|build| Ok(build_job::job(&build?, &untrusted)?)).collect()
    }
}

/// Converts a deploy error for printing. Unwraps a gRPC status, which the printer recognizes by its
/// type.
pub(crate) fn report(error: DeployError) -> anyhow::Error {
    match error {
        DeployError::Rpc(status) => status.into(),
        error => error.into(),
    }
}
