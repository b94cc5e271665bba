//! Fills a new volume from a directory of the host that is still in use
//! (docs/internals/stacks.md#the-cutover).
//!
//! The copy is hidden until its last pass, so no container can start on a part of the data.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use shoal_files::free_space::spare_bytes;
use shoal_files::tree_sync::LocalSync;
use shoal_files::{SafeDir, remove_tree};

use super::anonymous::{KEPT, TARGET};
use super::{DATA_DIR, LABELS, VolumeError, Volumes, is_anonymous, is_valid_name};

/// A pass that takes longer is followed by another, to shorten the last pass.
const SHORT_PASS: Duration = Duration::from_millis(500);

/// Called for each file and block. An error ends the pass.
type Check<'a> = &'a dyn Fn() -> io::Result<()>;

/// An unfinished copy. Dropping it deletes its files. All methods block.
pub(crate) struct HostCopy<'a> {
    volumes: &'a Volumes,
    name: String,
    source: PathBuf,
    sync: LocalSync,
    dir: TemporaryDir,
}

/// A directory that is deleted on drop, or else at the next start of the agent.
struct TemporaryDir(PathBuf);

impl Drop for TemporaryDir {
    fn drop(&mut self) {
        if self.0.exists()
            && let Err(error) = remove_tree(&self.0)
        {
            tracing::warn!(path = %self.0.display(), %error, "cannot delete an unfinished copy");
        }
    }
}

impl<'a> HostCopy<'a> {
    /// Starts an empty copy of `source` that will become the volume `name`.
    ///
    /// # Errors
    ///
    /// Fails if the name is invalid or taken, or `source` is unreadable or too large for the disk.
    pub(crate) fn new(
        volumes: &'a Volumes,
        name: &str,
        source: &Path,
        labels: &BTreeMap<String, String>,
        check: Check<'_>,
    ) -> Result<Self, VolumeError> {
        check_name(volumes, name)?;
        let dir = TemporaryDir(volumes.unused_trash_dir());
        let prepare = || -> io::Result<LocalSync> {
            let data = dir.0.join(DATA_DIR);
            fs::create_dir_all(&data)?;
            fs::write(dir.0.join(LABELS), serde_json::to_vec(labels)?)?;
            let mut sync = LocalSync::new(SafeDir::from_path(&data)?)?;
            let needed = sync.survey(&SafeDir::from_path(source)?, check)?.needed_bytes;
            match spare_bytes(&data)? {
                spare if spare < needed => Err(io::Error::other(format!(
                    "the copy needs {} MiB of disk space, but only {} MiB are available",
                    needed.div_ceil(1 << 20),
                    spare >> 20
                ))),
                _ => Ok(sync),
            }
        };
        let sync = prepare().map_err(VolumeError::HostCopy)?;
        Ok(Self { volumes, name: name.to_owned(), source: source.to_owned(), sync, dir })
    }

    /// Lets a task adopt the volume as its anonymous volume at `target`. The volume must be named by
    /// [`Volumes::slot_volume`].
    pub(crate) fn offer_at(&self, target: &str) -> Result<(), VolumeError> {
        let write = || -> io::Result<()> {
            fs::write(self.dir.0.join(TARGET), serde_json::to_vec(target)?)?;
            fs::write(self.dir.0.join(KEPT), "")
        };
        write().map_err(VolumeError::HostCopy)
    }

    /// Copies while the source may change, until the copy no longer gains on the writers.
    pub(crate) fn approach(mut self, check: Check<'_>) -> Result<Self, VolumeError> {
        let mut previous = Duration::MAX;
        loop {
            let elapsed = SafeDir::from_path(&self.source)
                .and_then(|source| self.sync.approach(&source, check))
                .map_err(VolumeError::HostCopy)?;
            if elapsed < SHORT_PASS || elapsed > previous / 2 {
                return Ok(self);
            }
            previous = elapsed;
        }
    }

    /// Copies the last changes and creates the volume durably. Nothing may write to the source.
    pub(crate) fn finish(mut self, check: Check<'_>) -> Result<(), VolumeError> {
        let mut complete = || -> io::Result<()> {
            // syncfs(2) reports the write errors since its descriptor was opened.
            let copy = SafeDir::from_path(&self.dir.0)?;
            self.sync.complete(&SafeDir::from_path(&self.source)?, check)?;
            rustix::fs::syncfs(&copy)?;
            check()
        };
        complete().map_err(VolumeError::HostCopy)?;
        let (volumes, name) = (self.volumes, &self.name);
        let _changing = volumes.changing();
        check_name(volumes, name)?;
        fs::rename(&self.dir.0, volumes.dir(name)).map_err(volumes.failed(name))?;
        volumes.report(name);
        volumes.sync(name)
    }
}

fn check_name(volumes: &Volumes, name: &str) -> Result<(), VolumeError> {
    if !is_valid_name(name) || is_anonymous(name) {
        return Err(VolumeError::Name(name.to_owned()));
    }
    match volumes.dir(name).try_exists().map_err(volumes.failed(name))? {
        true => Err(VolumeError::Exists(name.to_owned())),
        false => volumes.check_not_held(name),
    }
}

#[cfg(test)]
mod tests;
