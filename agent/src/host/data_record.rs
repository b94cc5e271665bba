//! Records outside the data directory that it was initialized, so that an empty mount point never
//! becomes a new node (docs/internals/host.md#the-data-directory).
//!
//! The host's own directory is recorded in [`RECORDS_DIR`]. A directory from the command line is
//! recorded in a sibling file, which is deleted together with a scratch tree. If that sibling can
//! itself be unmounted, [`RECORDS_DIR`] holds a copy.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use serde::{Deserialize, Serialize};
use shoal_engine::host::path_trace::traversed;
use shoal_files::{MountTable, atomic};
use shoal_findings::HostCheck;

use crate::config::Config;
use crate::host::data_mounts::possible_mount_points;
use crate::host::data_version;
use crate::host::identity::Identity;

/// Holds one file per data directory. Unlike `/var`, `/etc` is never mounted late.
const RECORDS_DIR: &str = "/etc/shoal/initialized";

/// Checks that a data directory that was initialized is still there. Writes nothing.
///
/// # Errors
///
/// Returns an error with the remedy if the directory is empty or one of its mounts is missing.
pub(crate) fn verify(config: &Config) -> anyhow::Result<()> {
    Records::of_host()?.verify(&normalized(config))
}

/// Checks that a mistyped or changed `data-dir` does not turn this host into a new node.
///
/// # Errors
///
/// Returns an error if the host's data directory is new while an earlier one still holds a node.
pub(crate) fn verify_path(config: &Config) -> anyhow::Result<()> {
    if !config.is_host_data_dir || !data_version::is_missing(&config.data_dir) {
        return Ok(());
    }
    let Some(earlier) = Records::of_host()?.host_data_dir() else { return Ok(()) };
    bail!(
        "{} has no data, and this node's data is in {}; correct data-dir or move the data, or, to \
         start as a new node, run \"{}\"",
        config.data_dir.display(),
        earlier.display(),
        forget_command(&earlier)
    )
}

/// Records that the data directory is initialized. A failure becomes a warning about the node.
pub(crate) fn save(config: &Config) {
    let dir = normalized(config);
    let saved = Records::of_host().and_then(|all| all.save(&dir, config.is_host_data_dir));
    let finding = saved.err().map(|error| {
        HostCheck::Disk.warning(
            format!("a missing mount of the data directory would go unnoticed: {error}"),
            format!("make {RECORDS_DIR} writable and restart the agent"),
        )
    });
    shoal_findings::set("data-record", finding);
}

/// Deletes the record, so that the next start accepts the data directory as it is.
pub(crate) fn forget(config: &Config) -> anyhow::Result<()> {
    Records::of_host()?.forget(&normalized(config))
}

/// Returns the data directory without trailing or doubled slashes.
fn normalized(config: &Config) -> PathBuf {
    config.data_dir.components().collect()
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    data_dir: PathBuf,
    /// The mount points of the data, each with the inode number of the mounted directory.
    mounts: BTreeMap<PathBuf, u64>,
    /// In the copy of a sibling file, the mount that holds the original.
    sibling_mount: Option<Mount>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Mount {
    path: PathBuf,
    filesystem_id: u64,
    inode: u64,
}

/// The records of a host, and its current mounts.
struct Records {
    dir: PathBuf,
    mount_points: Vec<PathBuf>,
}

impl Records {
    fn of_host() -> anyhow::Result<Self> {
        let table = MountTable::read().context("cannot read the mount table")?;
        let mount_points = table.entries().iter().map(|mount| mount.mount_point.clone()).collect();
        Ok(Self { dir: RECORDS_DIR.into(), mount_points })
    }

    fn verify(&self, data_dir: &Path) -> anyhow::Result<()> {
        let central = read(&self.file(data_dir)).filter(|record| !self.is_obsolete(record));
        let Some(record) = central.or_else(|| read(&sibling(data_dir))) else { return Ok(()) };
        let problem = match self.missing_mount(data_dir, &record) {
            Some(path) => format!("{} is not mounted", path.display()),
            None if data_version::is_missing(data_dir) => "that data is missing".to_owned(),
            None => return Ok(()),
        };
        bail!(
            "{} held this node's data, but {problem}; mount its disk, or, if the data is lost or \
             was deleted or moved on purpose, run \"{}\"",
            data_dir.display(),
            forget_command(data_dir)
        )
    }

    /// Returns a directory that was recorded as the host's own, and holds a node or is not mounted.
    fn host_data_dir(&self) -> Option<PathBuf> {
        let files = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let found = files.filter_map(|file| read(&file.path())).find(|record| {
            let dir = &record.data_dir;
            record.sibling_mount.is_none()
                && (Identity::exists(dir) || self.missing_mount(dir, record).is_some())
        });
        found.map(|record| record.data_dir)
    }

    /// Returns a mount point that now shows the directory underneath, which may hold an old copy.
    fn missing_mount(&self, data_dir: &Path, record: &Record) -> Option<PathBuf> {
        possible_mount_points(data_dir).into_iter().find(|path| {
            // The inode stays the same if the directory was only bind-mounted onto itself.
            let has_changed = |recorded: &u64| inode(path) != Some(*recorded);
            !self.mount_points.contains(path) && record.mounts.get(path).is_some_and(has_changed)
        })
    }

    /// Writes the central record, the sibling file or both, as the module's description explains.
    fn save(&self, data_dir: &Path, is_host_data_dir: bool) -> anyhow::Result<()> {
        let mounts = possible_mount_points(data_dir)
            .into_iter()
            .filter(|path| self.mount_points.contains(path))
            .filter_map(|path| inode(&path).map(|inode| (path, inode)))
            .collect();
        let mut record = Record { data_dir: data_dir.to_owned(), mounts, sibling_mount: None };
        let central = self.file(data_dir);
        let sibling = sibling(data_dir);

        // Naming the host's directory on the command line once must not weaken its record.
        if is_host_data_dir || read(&central).is_some_and(|old| old.sibling_mount.is_none()) {
            return match write(&central, &record) {
                Ok(()) => remove(&sibling),
                // /etc may be read-only.
                Err(error) => write(&sibling, &record).or(Err(error)),
            };
        }

        if write(&sibling, &record).is_ok() {
            record.sibling_mount = self.sibling_mount(data_dir);
            if record.sibling_mount.is_none() {
                return remove(&central);
            }
            self.remove_obsolete();
        }
        // Either the sibling cannot be written, or it can be unmounted and needs a copy.
        write(&central, &record)
    }

    fn forget(&self, data_dir: &Path) -> anyhow::Result<()> {
        remove(&self.file(data_dir))?;
        remove(&sibling(data_dir))
    }

    /// Returns the mount that holds the sibling file, unless it is the root or only serves as the
    /// temporary directory, whose content is expected to vanish.
    fn sibling_mount(&self, data_dir: &Path) -> Option<Mount> {
        let steps = traversed(data_dir.parent()?);
        let path = steps.into_iter().rfind(|path| self.mount_points.contains(path))?;
        let temporary = std::env::temp_dir();
        if data_dir.starts_with(&temporary) && traversed(&temporary).contains(&path) {
            return None;
        }
        let filesystem_id = rustix::fs::statvfs(&path).ok()?.f_fsid;
        Some(Mount { inode: inode(&path)?, filesystem_id, path })
    }

    /// Returns whether `record` is the copy of a sibling file that was deleted, not just unmounted.
    fn is_obsolete(&self, record: &Record) -> bool {
        record.sibling_mount.is_some()
            && matches!(sibling(&record.data_dir).try_exists(), Ok(false))
            && record.sibling_mount == self.sibling_mount(&record.data_dir)
    }

    fn remove_obsolete(&self) {
        for entry in fs::read_dir(&self.dir).into_iter().flatten().flatten() {
            if read(&entry.path()).is_some_and(|record| self.is_obsolete(&record)) {
                // An obsolete record has no effect.
                let _ = fs::remove_file(entry.path());
            }
        }
    }

    /// Returns the path of the central record of `data_dir`.
    fn file(&self, data_dir: &Path) -> PathBuf {
        let hash = shoal_proto::stable_hash(data_dir.as_os_str().as_encoded_bytes());
        self.dir.join(format!("{hash:016x}.json"))
    }
}

fn sibling(data_dir: &Path) -> PathBuf {
    let name = data_dir.file_name().unwrap_or_default().to_string_lossy();
    data_dir.with_file_name(format!(".{name}.initialized"))
}

fn inode(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().map(|found| found.ino())
}

/// Reads a record. A damaged file still proves that the directory was initialized.
fn read(file: &Path) -> Option<Record> {
    // In a directory such as /tmp, any user can create the sibling.
    let owner = fs::symlink_metadata(file).ok()?.uid();
    (owner == nix::unistd::geteuid().as_raw())
        .then(|| serde_json::from_slice(&fs::read(file).unwrap_or_default()).unwrap_or_default())
}

fn write(file: &Path, record: &Record) -> anyhow::Result<()> {
    if read(file).as_ref() != Some(record) {
        atomic::write(file, serde_json::to_string_pretty(record)? + "\n")?;
    }
    Ok(())
}

fn remove(file: &Path) -> anyhow::Result<()> {
    // On a read-only filesystem, deleting a missing file fails with EROFS.
    match fs::symlink_metadata(file).and_then(|_| fs::remove_file(file)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result.with_context(|| format!("cannot delete {}", file.display())),
    }
}

/// Returns the shell command that deletes the record of `data_dir`.
fn forget_command(data_dir: &Path) -> String {
    let path = data_dir.to_string_lossy();
    // Quoting fails only for a NUL byte, which no directory's path contains.
    let word = shlex::try_quote(&path).unwrap_or_default();
    format!("agent --forget-data-dir --data-dir {word}")
}
