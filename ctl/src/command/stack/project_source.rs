//! The [`ProjectSource`] for a project on the local disk.

mod archive;
pub(super) mod build_job;
mod file_tree;

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::{Duration, SystemTime};

use shoal_compose::{LoadOptions, ServiceBuild, SourceFile, Stack};
use shoal_deploy::{ArchiveWriter, DeployError, ProjectSource, SourceError, TreeError};
use shoal_proto::v1::{FileTree, RegistryAuth};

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
        self.sources.clone()
    }

    fn load_options<'a>(&'a self, name: Option<&'a str>) -> LoadOptions<'a> {
        self.options(name)
    }

    fn read_text(&self, path: &str) -> io::Result<String> {
        self.reader()(path)
    }

    fn read_file(&self, stack: &Stack, path: &str, limit: usize) -> io::Result<Vec<u8>> {
        let file = WritableMounts::from_stack(stack).open_or_warn(path)?;
        if file.metadata()?.is_dir() {
            return Err(ErrorKind::IsADirectory.into());
        }
        Ok(read_all(file, limit as u64)?.ok_or(ErrorKind::FileTooLarge)?)
    }

    fn is_dir(&self, path: &str) -> io::Result<bool> {
        Ok(fs::metadata(path)?.is_dir())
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

    fn read_tree(&self, stack: &Stack, path: &str) -> Result<FileTree, TreeError> {
        let found = WritableMounts::from_stack(stack)
            .untrusted_dirs()
            .resolve(Path::new(path), ResolveMode::Follow);
        let found = found.map_err(|error| TreeError::Unreadable { why: error.to_string() })?;
        if is_in_volume(&found.real) {
            return Err(TreeError::InVolume);
        }
        file_tree::read(&found)
    }

    fn archive(&self, stack: &Stack, path: &str, with_times: bool) -> io::Result<ArchiveWriter> {
        let (path, mounts) = (Path::new(path), WritableMounts::from_stack(stack));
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
        let untrusted = build_job::untrusted_dirs(stack, builds);
        builds.iter().map(|build| Ok(build_job::job(build, &untrusted)?)).collect()
    }
}

/// Converts a deploy error for printing. Unwraps a gRPC status, which the printer recognizes by its
/// type.
pub(super) fn report(error: DeployError) -> anyhow::Error {
    match error {
        DeployError::Rpc(status) => status.into(),
        error => error.into(),
    }
}
