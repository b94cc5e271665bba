//! Three-way delivery of project files into a volume (decision 0083).
//!
//! A record next to the volume's data has the version of each file that was last delivered. It
//! outlives the stack and moves with the volume. A file is examined only if the project's version
//! differs from the record, and is replaced only if it still matches the record.

mod disk;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};
use shoal_files::{SafeDir, atomic};
use shoal_proto::v1::{CompareVolumeFilesRequest, FileAction, VolumeFile};

use super::{VolumeError, Volumes};
use disk::Found;

const RECORD_FILE: &str = "project-files.json";
/// Maximum size in bytes of that file, which a volume move sends in one message.
pub(crate) const MAX_RECORD_BYTES: usize = 3 << 20;
/// Maximum number of bytes that one comparison hashes. No project path is larger.
const MAX_HASHED_BYTES: u64 = 1 << 30;
/// Maximum number of paths in a request's choices.
const MAX_CHOICES: usize = 1000;

/// A version of a file in the project.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Version {
    digest: String,
    executable: bool,
}

impl Version {
    fn of(file: &VolumeFile) -> Self {
        Self { digest: file.digest.clone(), executable: file.mode & 0o100 != 0 }
    }
}

/// The user's decision about one version of a file, or about its deletion.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Choice {
    version: Option<Version>,
    overwrite: bool,
}

/// The delivery state of one file.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    /// The version that was last delivered, or that the user declined.
    base: Option<Version>,
    choice: Option<Choice>,
    /// Whether a write began and may not have finished.
    interrupted: bool,
    /// Whether the base was found in the volume instead of written. It may be a task's data that was
    /// copied into the project, so only a deploy may replace it, and a rollback may not.
    adopted: bool,
    /// The version with which the latest deploy replaces an adopted base.
    approved: Option<Choice>,
}

impl Record {
    /// Returns the action that delivers `file`, or `None` if there is nothing to deliver.
    fn action(
        &self,
        file: Option<&VolumeFile>,
        examine: impl FnOnce() -> io::Result<Found>,
    ) -> io::Result<Option<FileAction>> {
        let wanted = file.map(Version::of);
        let choice = self.choice.as_ref().filter(|choice| choice.version == wanted);
        let overwrite = choice.map(|choice| choice.overwrite).or(self.interrupted.then_some(true));
        // A choice or an interrupted write decides. Otherwise only a new version is delivered.
        let needs_delivery = overwrite.unwrap_or(self.base != wanted);
        if !needs_delivery {
            return Ok(None);
        }

        let found = examine()?;
        let matches = |version: &Option<Version>| match version {
            Some(version) => {
                matches!(&found, Found::File { digest, .. } if *digest == version.digest)
            }
            None => found == Found::Missing,
        };
        if matches(&wanted) && !self.changes_mode(file) {
            return Ok(None);
        }

        let has_journal = matches!(found, Found::File { has_journal: true, .. });
        let was_changed_in_volume = !matches(&self.base) && !matches(&wanted);
        let action = if file.is_some_and(|file| file.content.is_none()) {
            FileAction::TooLarge
        } else if overwrite.is_some() {
            FileAction::Overwrite
        } else if self.is_protected(file) || has_journal || was_changed_in_volume {
            FileAction::Conflict
        } else if file.is_some() {
            FileAction::Write
        } else {
            FileAction::Delete
        };
        Ok(Some(action))
    }

    /// Returns whether the base was adopted, and no deploy has approved replacing it with `file`.
    fn is_protected(&self, file: Option<&VolumeFile>) -> bool {
        self.adopted
            && self
                .approved
                .as_ref()
                .is_none_or(|approved| approved.version != file.map(Version::of))
    }

    /// Makes `file` the base, although it was not written.
    fn adopt(&mut self, file: Option<&VolumeFile>) {
        if self.base != file.map(Version::of) {
            self.adopted = file.is_some() && !self.interrupted;
            self.approved = None;
        }
        self.set_base(file);
    }

    fn set_written(&mut self, file: Option<&VolumeFile>) {
        self.adopted = false;
        self.approved = None;
        self.set_base(file);
    }

    /// Returns whether `file` differs from the base in its executable bit.
    fn changes_mode(&self, file: Option<&VolumeFile>) -> bool {
        self.base
            .as_ref()
            .zip(file)
            .is_some_and(|(base, file)| base.executable != Version::of(file).executable)
    }

    fn set_base(&mut self, file: Option<&VolumeFile>) {
        self.base = file.map(Version::of);
        self.interrupted = false;
        // Permission to overwrite is used once. A declined version stays declined after a rollback.
        self.choice.take_if(|choice| choice.overwrite && choice.version == self.base);
    }
}

/// A volume that is locked for a comparison or a delivery.
struct Merge<'a> {
    request: &'a CompareVolumeFilesRequest,
    root: SafeDir,
    file: PathBuf,
    /// The records by path in the volume.
    records: BTreeMap<PathBuf, Record>,
    saved: BTreeMap<PathBuf, Record>,
    _lock: SafeDir,
}

impl<'a> Merge<'a> {
    fn open(dir: &Path, request: &'a CompareVolumeFilesRequest) -> io::Result<Self> {
        let lock = SafeDir::from_path(dir)?;
        let file = dir.join(RECORD_FILE);
        flock(&lock, FlockOperation::LockExclusive)?;
        // Without a record, every file that differs is a conflict, so nothing is lost.
        let saved: BTreeMap<PathBuf, Record> =
            serde_json::from_slice(&fs::read(&file).unwrap_or_default()).unwrap_or_default();
        let root = SafeDir::from_path(&dir.join(super::DATA_DIR))?;
        Ok(Self { request, root, file, records: saved.clone(), saved, _lock: lock })
    }

    /// Returns the project's version of each file that the mounted path has or had.
    fn files(&self) -> io::Result<BTreeMap<PathBuf, Option<&'a VolumeFile>>> {
        let request = self.request;
        let known = self.records.iter().filter(|(path, record)| {
            path.starts_with(&request.subpath) && (record.base.is_some() || record.interrupted)
        });
        let mut all: BTreeMap<_, _> = known.map(|(path, _)| (path.clone(), None)).collect();
        for file in request.files.iter().flat_map(|files| &files.files) {
            all.insert(disk::join(&request.subpath, &file.path)?, Some(file));
        }
        Ok(all)
    }

    /// Applies the request's choices to the records, and returns the action for each file. Saves
    /// the records only if the request says so.
    fn compare(mut self) -> io::Result<BTreeMap<String, FileAction>> {
        let choices = self.request.choices.clone().unwrap_or_default();
        if choices.keep.len() + choices.overwrite.len() > MAX_CHOICES {
            return Err(io::Error::other(format!(
                "more than {MAX_CHOICES} paths to keep or overwrite"
            )));
        }

        let mut actions = BTreeMap::new();
        let mut budget = MAX_HASHED_BYTES;
        for (path, file) in self.files()? {
            let name =
                path.strip_prefix(&self.request.subpath).unwrap_or(&path).display().to_string();
            let record = self.records.entry(path.clone()).or_default();
            let examine = || disk::examine(&self.root, &path, &mut budget);
            let chosen = choices.overwrites(&name);
            let is_deploy = self.request.choices.is_some();

            // A deploy that was rejected must not lend its permission to overwrite to a later deploy.
            record.choice.take_if(|old| old.overwrite && is_deploy);
            let version = file.map(Version::of);
            if is_deploy && record.adopted && record.base != version {
                record.approved = Some(Choice { version: version.clone(), overwrite: false });
            }
            if let Some(overwrite) = chosen.filter(|overwrite| *overwrite || record.base != version)
            {
                record.choice = Some(Choice { version, overwrite });
            }

            match record.action(file, examine)? {
                Some(action) => drop(actions.insert(name, action)),
                None if record.base.is_none() && record.choice.is_none() => record.adopt(file),
                None => drop(record.choice.take_if(|choice| choice.overwrite)),
            }
        }

        if self.request.record {
            self.save()?;
        }
        Ok(actions)
    }

    /// Writes and deletes the files that have no conflict. Records the intent first, so that an
    /// interrupted write is repeated.
    fn deliver(mut self) -> io::Result<()> {
        let mut changes = Vec::new();
        let mut budget = MAX_HASHED_BYTES;
        for (path, file) in self.files()? {
            let record = self.records.entry(path.clone()).or_default();
            match record.action(file, || disk::examine(&self.root, &path, &mut budget))? {
                None => record.adopt(file),
                // From now on, the contents count as a task's change.
                Some(FileAction::Conflict) if record.is_protected(file) => record.adopt(file),
                Some(FileAction::Conflict | FileAction::TooLarge) => {}
                Some(action) => {
                    // An overwrite is repeated anyway, because its choice is still recorded.
                    record.interrupted |= action != FileAction::Overwrite;
                    changes.push((path, file));
                }
            }
        }

        self.save()?;
        // Delete first, because a directory may replace a deleted file.
        changes.sort_by_key(|(_, file)| file.is_some());
        let written = changes.into_iter().try_for_each(|(path, file)| {
            let record = self.records.entry(path.clone()).or_default();
            let result = match file {
                Some(new) => disk::write(&self.root, &path, new, record.changes_mode(file)),
                None => disk::delete(&self.root, &path),
            };
            result.map(|()| record.set_written(file)).map_err(|error| {
                io::Error::other(format!("cannot deliver {}: {error}", path.display()))
            })
        });
        written.and(self.save())
    }

    fn save(&mut self) -> io::Result<()> {
        self.records.retain(|_, record| *record != Record::default());
        if self.records == self.saved {
            return Ok(());
        }
        let text = serde_json::to_vec(&self.records)?;
        if text.len() > MAX_RECORD_BYTES {
            return Err(io::Error::other("the volume has too many project files"));
        }
        atomic::replace(&self.file, |file| file.write_all(&text))?;
        self.saved.clone_from(&self.records);
        Ok(())
    }
}

impl Volumes {
    /// Locks a volume and reads its records. Fails if Shoal does not store its data, or if its
    /// device is unusable.
    fn open_merge<'a>(
        &self,
        request: &'a CompareVolumeFilesRequest,
    ) -> Result<Merge<'a>, VolumeError> {
        let name = &request.name;
        if !self.find(name)?.options.is_empty() {
            return Err(VolumeError::HasOptions(name.clone()));
        }
        if let Some(id) = self.device(name) {
            self.check_device(name, &id)?;
        }
        Merge::open(&self.content_dir(name), request).map_err(self.failed(name))
    }

    /// Returns what [`Self::deliver_files`] would do to each file.
    pub(crate) fn compare_files(
        &self,
        request: &CompareVolumeFilesRequest,
    ) -> Result<BTreeMap<String, FileAction>, VolumeError> {
        self.open_merge(request)?.compare().map_err(self.failed(&request.name))
    }

    /// Applies the project's changes to a volume, except for those that conflict with a task's.
    pub(crate) fn deliver_files(
        &self,
        request: &CompareVolumeFilesRequest,
    ) -> Result<(), VolumeError> {
        self.check_not_held(&request.name)?;
        self.open_merge(request)?.deliver().map_err(self.failed(&request.name))
    }

    /// Returns the encoded record of a volume's project files, which is empty if it has none.
    pub(crate) fn delivered_files(&self, name: &str) -> Vec<u8> {
        // Joining a host path would read a file that containers control.
        fs::read(self.content_dir(&shoal_proto::volume::file_name(name)).join(RECORD_FILE))
            .unwrap_or_default()
    }

    /// Gives a staged copy the result of [`Self::delivered_files`], without syncing it.
    pub(crate) fn set_staged_delivered_files(
        &self,
        operation: &str,
        name: &str,
        record: &[u8],
    ) -> io::Result<()> {
        match record {
            [] => Ok(()),
            _ => fs::write(
                self.content_of(self.staging_dir(operation, name)).join(RECORD_FILE),
                record,
            ),
        }
    }
}
