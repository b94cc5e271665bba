//! Stages a restore on the filesystem of its target, and installs it after the commit.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use shoal_files::atomic;
use shoal_files::fsync::sync_entry;
use shoal_proto::spec::pinning::is_system_path;
use shoal_proto::v1::{ClusterVolume, VolumePhase};
use shoal_proto::volume::RESTORE_DIR_PREFIX;
use shoal_proto::{NodeId, stable_hash};

use super::swap::Swap;
use super::{at, is_backup_only, view};
use crate::volume::external_mount::is_mount_point;
use crate::volume::identity::{Identity, is_path};
use crate::volume::location::mount_point_of;
use crate::volume::staging::OWNER;
use crate::volume::{DATA_DIR, LABELS, VolumeError, Volumes};

const JOURNAL: &str = "external.json";

/// The last part of an installation that is known to be on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Progress {
    Staged,
    Vacated,
    Filled,
    Installed,
}

/// The state of a restore, in its staging directory.
#[derive(Debug, Serialize, Deserialize)]
struct Journal {
    operation: String,
    name: String,
    swap: Swap,
    progress: Progress,
}

impl Journal {
    fn read(staged: &Path) -> io::Result<Option<Self>> {
        match fs::read(staged.join(JOURNAL)) {
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                Ok(None)
            }
            text => Ok(Some(serde_json::from_slice(&text?)?)),
        }
    }

    fn write(&self, staged: &Path) -> io::Result<()> {
        let text = serde_json::to_vec(self)?;
        atomic::replace(&staged.join(JOURNAL), |file: &mut File| file.write_all(&text))?;
        staged.ancestors().take(2).try_for_each(sync_entry)
    }
}

impl Volumes {
    /// Creates an empty directory whose content will replace the resolved path `target`.
    pub(crate) fn create_external_staging(
        &self,
        node: NodeId,
        operation: &str,
        name: &str,
        target: &Path,
    ) -> Result<PathBuf, VolumeError> {
        self.identity(name).check_mounted(target)?;
        let staged = self.staging_dir(operation, name);

        let create = || {
            self.check_replaceable(name, target)?;
            let data = staged.join(DATA_DIR);
            view::unmount(&data)?;
            fs::create_dir_all(&data)?;
            fs::write(self.operation_dir(operation).join(OWNER), node.to_string())?;

            let work = format!("{RESTORE_DIR_PREFIX}{operation}-{:x}", stable_hash(name));
            // Reuse the directories of an earlier attempt for the same target, if possible.
            let swap = match Journal::read(&staged)?.map(|journal| journal.swap) {
                Some(swap) if swap.target == target && swap.start_over().is_ok() => swap,
                _ => self.discard_external(&staged).and_then(|()| Swap::create(target, &work))?,
            };
            let operation = operation.to_owned();
            let name = name.to_owned();
            let journal = Journal { operation, name, swap, progress: Progress::Staged };

            journal.write(&staged)?;
            view::bind(journal.swap.new_data()?, &data.canonicalize()?)?;
            Ok(data)
        };
        create().map_err(at(target))
    }

    /// Refuses, while the restore can still be abandoned, a target that renames cannot replace.
    fn check_replaceable(&self, name: &str, target: &Path) -> io::Result<()> {
        self.check_not_store(target)?;
        let nested = self.nested_paths(name);
        let mut mounts = view::submounts(target)?;
        mounts.retain(|mount| nested.iter().all(|path| !mount.starts_with(path)));
        let is_volume = target.starts_with(self.dir.canonicalize()?);
        let reason = match mounts.first() {
            Some(mount) => format!("a filesystem is mounted at {}", target.join(mount).display()),
            None if !is_volume && target.to_str().is_some_and(is_system_path) => {
                "it belongs to the operating system".to_owned()
            }
            None if target.is_file() && is_mount_point(target) => "it is a mount point".to_owned(),
            None => return Ok(()),
        };
        Err(io::Error::other(format!(
            "cannot replace the path, because {reason}; restore into a new volume with --as"
        )))
    }

    /// Returns the host paths and bind volumes that have a record here, each with its path.
    fn recorded_paths(&self) -> Vec<(PathBuf, ClusterVolume)> {
        let records = self.records.borrow().clone().into_values();
        records.filter_map(|record| Some((self.host_path(&record.name)?, record))).collect()
    }

    fn host_path(&self, name: &str) -> Option<PathBuf> {
        if is_path(name) { Some(name.into()) } else { self.bind_source(name) }
    }

    /// Returns the relative paths inside `name` that its restore must leave alone, because they are
    /// restored separately or their services keep running.
    fn nested_paths(&self, name: &str) -> Vec<PathBuf> {
        let Some(outer) = self.host_path(name) else { return Vec::new() };
        let all = self.recorded_paths();
        // The restore stops the services that use `name`.
        let is_stopped = |service: &str| {
            let restored = all.iter().filter(|(_, record)| record.name == name);
            restored
                .flat_map(|(_, record)| &record.users)
                .any(|user| !user.former && user.service == service)
        };
        let separate = all.iter().filter(|(path, record)| {
            let has_backup =
                record.backup.as_ref().is_some_and(|backup| backup.succeeded_at.is_some());
            let mut users = record.users.iter().filter(|user| !user.former);
            let is_in_operation =
                record.operation.as_ref().is_some_and(|operation| operation.is_running());
            let is_still_needed = users.any(|user| has_backup || !is_stopped(&user.service));
            *path != outer && (is_in_operation || is_still_needed)
        });
        separate.filter_map(|(path, _)| Some(path.strip_prefix(&outer).ok()?.to_owned())).collect()
    }

    /// Puts a committed restore in place, continuing after a crash. Returns `false` if `staged` is
    /// the copy of a plain volume.
    pub(in crate::volume) fn install_external(
        &self,
        name: &str,
        staged: &Path,
        copy_id: &str,
    ) -> Result<bool, VolumeError> {
        // A file server that hangs must not delay the installation of plain volumes.
        let _swapping = staged.join(JOURNAL).exists().then(|| self.swapping.lock());
        let Some(mut journal) = Journal::read(staged).map_err(at(staged))? else {
            return Ok(false);
        };
        self.attach(&journal.operation, name)?;
        let nested = self.nested_paths(name);

        loop {
            let swap = &journal.swap;
            let (done, next) = match journal.progress {
                Progress::Staged => (self.vacate(name, swap, &nested), Progress::Vacated),
                Progress::Vacated => (swap.fill(&nested), Progress::Filled),
                Progress::Filled => (self.keep_replaced(name, swap, staged), Progress::Installed),
                Progress::Installed => break,
            };
            done.map_err(at(&swap.target))?;
            journal.progress = next;
            journal.write(staged).map_err(at(staged))?;
        }

        // Delete the leftovers before the services start. If this fails, the end of the operation
        // tries again.
        let _ = self.discard_external(staged);
        if !self.record_of(copy_id).as_ref().is_some_and(is_backup_only) {
            let mount_point =
                self.host_path(name).and_then(|_| mount_point_of(&journal.swap.target));
            let _changing = self.changing();
            self.set_identity(&Identity { mount_point, ..Identity::new(name, copy_id) })?;
        }
        Ok(true)
    }

    /// Moves the present data away. First drops the snapshot's version of the nested paths that get
    /// their own snapshots, which would set it aside as a needless stale copy.
    fn vacate(&self, name: &str, swap: &Swap, nested: &[PathBuf]) -> io::Result<()> {
        let outer = self.host_path(name).unwrap_or_default();
        for (path, record) in self.recorded_paths() {
            if record.operation.is_some_and(|operation| operation.phase() == VolumePhase::Committed)
                && let Some(inner) = nested.iter().find(|inner| outer.join(inner) == path)
            {
                swap.omit(inner)?;
            }
        }
        swap.vacate(nested)
    }

    /// Makes the replaced data a stale volume. Data on another filesystem than the store stays there.
    fn keep_replaced(&self, name: &str, swap: &Swap, staged: &Path) -> io::Result<()> {
        let dir = staged.join("replaced");
        let data = dir.join(DATA_DIR);
        fs::create_dir_all(&dir)?;
        let left_in_place = swap.move_replaced(&data)?;
        if let Some(path) = &left_in_place {
            tracing::info!(volume = name, path = %path.display(), "keeping the replaced data");
            if self.host_path(name).is_some() {
                fs::create_dir_all(&data)?;
            }
        }

        // A container may have replaced the directory with a symlink.
        if !fs::symlink_metadata(&data).is_ok_and(|found| found.is_dir()) {
            return Ok(());
        }
        if !is_path(name) {
            fs::write(dir.join(LABELS), serde_json::to_vec(&self.labels(name))?)?;
        }

        let stale = self.add_stale(name, &dir)?;
        if let Some(path) = left_in_place.as_deref().and_then(Path::to_str) {
            let options = [("type", "none"), ("o", "bind"), ("device", path)];
            let options = options.map(|(key, value)| (key.to_owned(), value.to_owned()));
            let is_declared_by_mount = false;
            self.store_options(&stale, &options.into(), is_declared_by_mount)
                .map_err(io::Error::other)?;
            self.report(&stale);
        }
        Ok(())
    }

    /// Unmounts the data of `staged`, and deletes the restored files that were not installed.
    pub(in crate::volume) fn discard_external(&self, staged: &Path) -> io::Result<()> {
        if crate::volume::mirrored::device_of(staged).is_some() {
            return Ok(());
        }
        view::unmount(&staged.join(DATA_DIR))?;
        let Some(journal) = Journal::read(staged)? else { return Ok(()) };
        if let Err(error) = self.attach(&journal.operation, &journal.name) {
            tracing::warn!(%error, "cannot delete the files of an unfinished restore");
        }
        journal.swap.discard()
    }
}
