//! Three-way delivery of project files into a volume
//! (docs/internals/project-files.md#delivery-to-volumes).
//!
//! A record next to the volume's data has the version of each file that was last delivered. It
//! outlives the stack and moves with the volume. A file is examined only if the project's version
//! differs from the record, and is replaced only if it still matches the record.

mod disk;
mod host_path;
mod image;
mod owner;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};
use shoal_files::{SafeDir, atomic};
use shoal_proto::v1::{CompareVolumeFilesRequest, FileAction, VolumeFile};
use shoal_proto::volume::file_image::{self, GROUPS, group_of};

use super::{VolumeError, Volumes};
use disk::Found;
pub(crate) use image::FileImage;

const RECORD_FILE: &str = "project-files.json";
/// Maximum size in bytes of that file, which a volume move sends in one message.
pub(crate) const MAX_RECORD_BYTES: usize = 48 << 20;
/// Number of bytes that one comparison may hash in addition to the size of the project's files.
const SPARE_HASHED_BYTES: u64 = 1 << 30;
/// Maximum number of bytes that one comparison hashes.
const MAX_HASHED_BYTES: u64 = 64 << 30;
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
        Self { digest: file.digest.clone(), executable: file.is_executable() }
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
    #[serde(skip_serializing_if = "Option::is_none")]
    choice: Option<Choice>,
    /// Whether a write began and may not have finished.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    interrupted: bool,
    /// Whether the base was found in the volume instead of written. It may be a task's data that was
    /// copied into the project, so only a deploy may replace it, and a rollback may not.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    adopted: bool,
    /// The version with which the latest deploy replaces an adopted base.
    #[serde(skip_serializing_if = "Option::is_none")]
    approved: Option<Choice>,
}

impl Record {
    /// Returns the action that delivers `file`, or `None` if there is nothing to deliver.
    fn action(
        &self,
        file: Option<&VolumeFile>,
        has_image: bool,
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
        let action = if !has_image && file.is_some_and(|file| file.content.is_none()) {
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

/// A path in the volume, and the project's version of it unless the project has deleted it.
type Wanted<'a> = (PathBuf, Option<&'a VolumeFile>);

/// Reads the files of a volume for one comparison.
struct Examiner<'a> {
    root: &'a SafeDir,
    /// Number of bytes that may still be hashed.
    budget: u64,
    /// The files that the delivery deletes, which are not in the way of other files.
    deleted: BTreeSet<PathBuf>,
}

impl<'a> Examiner<'a> {
    fn new(root: &'a SafeDir, request: &CompareVolumeFilesRequest) -> Self {
        let sizes = requested_files(request).iter().map(|file| file.size);
        let budget = sizes.fold(SPARE_HASHED_BYTES, u64::saturating_add).min(MAX_HASHED_BYTES);
        Self { root, budget, deleted: BTreeSet::new() }
    }

    fn examine(&mut self, path: &Path) -> io::Result<Found> {
        let found = disk::examine(self.root, path, &mut self.budget)?;
        let is_vacated = found == Found::Other && disk::is_vacated(self.root, path, &self.deleted);
        Ok(if is_vacated { Found::Missing } else { found })
    }

    /// Returns the action for a file. Deleted files must come first.
    fn action(
        &mut self,
        record: &Record,
        path: &Path,
        file: Option<&VolumeFile>,
        has_image: bool,
    ) -> io::Result<Option<FileAction>> {
        let action = record.action(file, has_image, || self.examine(path))?;
        if file.is_none() && matches!(action, Some(FileAction::Delete | FileAction::Overwrite)) {
            self.deleted.insert(path.to_owned());
        }
        Ok(action)
    }
}

fn requested_files(request: &CompareVolumeFilesRequest) -> &[VolumeFile] {
    request.files.as_ref().map(|files| files.files.as_slice()).unwrap_or_default()
}

/// A volume that is locked for a comparison or a delivery.
struct Merge<'a> {
    request: &'a CompareVolumeFilesRequest,
    root: SafeDir,
    /// The parent of the volume's data.
    dir: PathBuf,
    /// The records by path in the volume.
    records: BTreeMap<PathBuf, Record>,
    saved: BTreeMap<PathBuf, Record>,
    _lock: SafeDir,
}

impl<'a> Merge<'a> {
    fn open(dir: &Path, request: &'a CompareVolumeFilesRequest) -> io::Result<Self> {
        let lock = SafeDir::from_path(dir)?;
        flock(&lock, FlockOperation::LockExclusive)?;

        // Without a record, every file that differs is a conflict, so nothing is lost.
        let text = fs::read(dir.join(RECORD_FILE)).unwrap_or_default();
        let saved: BTreeMap<PathBuf, Record> = serde_json::from_slice(&text).unwrap_or_default();
        let root = SafeDir::from_path(&dir.join(super::DATA_DIR))?;
        Ok(Self { request, root, dir: dir.to_owned(), records: saved.clone(), saved, _lock: lock })
    }

    /// Returns the records of the mounted path, each with its path relative to it and to the volume.
    fn mounted_records(&self) -> impl Iterator<Item = (&str, &PathBuf, &Record)> {
        self.records.iter().filter_map(|(path, record)| {
            let name = path.strip_prefix(&self.request.subpath).ok()?.to_str()?;
            Some((name, path, record))
        })
    }

    /// Returns each file that the mounted path has or had. Deleted files come first, because a
    /// directory may replace a file, and a file a directory.
    fn files(&self) -> io::Result<Vec<Wanted<'a>>> {
        let request = self.request;
        let groups: BTreeSet<u32> = request.groups.iter().copied().collect();

        let mut all = BTreeMap::new();
        for (name, path, record) in self.mounted_records() {
            let is_selected = groups.is_empty() || groups.contains(&group_of(name));
            if is_selected && (record.base.is_some() || record.interrupted) {
                all.insert(path.clone(), None);
            }
        }
        for file in requested_files(request) {
            all.insert(disk::join(&request.subpath, &file.path)?, Some(file));
        }

        let mut all = Vec::from_iter(all);
        all.sort_by_key(|(_, file)| file.is_some());
        Ok(all)
    }

    /// Returns the groups whose records differ from the request's checksums or are unfinished.
    fn changed_groups(&self) -> Vec<u32> {
        let bases = self.mounted_records().filter_map(|(name, _, record)| {
            let base = record.base.as_ref()?;
            Some((name, base.digest.as_str(), base.executable))
        });
        let checksums = file_image::group_checksums(bases);

        let differs = |group: &u32| {
            self.request.group_checksums.get(*group as usize) != checksums.get(*group as usize)
        };
        let mut changed: BTreeSet<u32> = (0..GROUPS).filter(differs).collect();
        for (name, _, record) in self.mounted_records() {
            if record.interrupted || record.choice.as_ref().is_some_and(|choice| choice.overwrite) {
                changed.insert(group_of(name));
            }
        }
        Vec::from_iter(changed)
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
        let mut examiner = Examiner::new(&self.root, self.request);
        for (path, file) in self.files()? {
            let name =
                path.strip_prefix(&self.request.subpath).unwrap_or(&path).display().to_string();
            let record = self.records.entry(path.clone()).or_default();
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

            match examiner.action(record, &path, file, self.request.has_image)? {
                Some(action) => drop(actions.insert(name, action)),
                None if record.base.is_none() && record.choice.is_none() => record.adopt(file),
                None => drop(record.choice.take_if(|choice| choice.overwrite)),
            }
        }

        if self.request.record {
            if self.request.is_new {
                owner::mark_new(&self.dir, &self.root)?;
            }
            self.save()?;
        }
        Ok(actions)
    }

    /// Writes and deletes the files that have no conflict, and gives a new volume to `writer`.
    /// Records the intent first, so that an interrupted write is repeated.
    fn deliver(mut self, image: Option<&FileImage>, writer: Option<(u32, u32)>) -> io::Result<()> {
        if self.records.is_empty() && owner::is_unused(&self.root)? {
            owner::mark_new(&self.dir, &self.root)?;
        }

        let changes = self.plan_changes()?;
        self.save()?;

        let mut written = 0;
        let mut result = Ok(());
        for (path, file) in &changes {
            if let Err(error) = self.apply(path, *file, image) {
                let message = format!("cannot deliver {}: {error}", path.display());
                result = Err(io::Error::other(message));
                break;
            }
            written += 1;
        }

        // The records must not claim contents that a power loss could still erase.
        let written = &changes[..written];
        disk::sync(&self.root, &Vec::from_iter(written.iter().map(|(path, _)| path.as_path())))?;
        for (path, file) in written {
            self.records.entry(path.clone()).or_default().set_written(*file);
        }
        result.and(self.save())?;

        match writer {
            Some(user) => owner::claim(&self.dir, &self.root, &self.request.subpath, user),
            None => Ok(()),
        }
    }

    /// Updates the records of the files that need no write, and returns the other files.
    fn plan_changes(&mut self) -> io::Result<Vec<Wanted<'a>>> {
        let mut changes = Vec::new();
        let mut examiner = Examiner::new(&self.root, self.request);
        for (path, file) in self.files()? {
            let record = self.records.entry(path.clone()).or_default();
            match examiner.action(record, &path, file, self.request.has_image)? {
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
        Ok(changes)
    }

    /// Writes `file` to `path`, or deletes the path.
    fn apply(
        &self,
        path: &Path,
        file: Option<&VolumeFile>,
        image: Option<&FileImage>,
    ) -> io::Result<()> {
        let Some(file) = file else {
            disk::delete(&self.root, path)?;
            disk::delete_empty_parents(&self.root, path, Path::new(&self.request.subpath));
            return Ok(());
        };
        if !file.link.is_empty() {
            return disk::write_symlink(&self.root, path, &file.link);
        }

        let record = self.records.get(path);
        let sets_mode = record.is_some_and(|record| record.changes_mode(Some(file)));
        let mut content: Box<dyn io::Read + '_> = match image {
            Some(image) => Box::new(image.open_content(file)?),
            None => Box::new(file.content()),
        };
        disk::write(&self.root, path, &mut *content, file.mode, sets_mode)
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
        atomic::replace(&self.dir.join(RECORD_FILE), |file| file.write_all(&text))?;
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
        let name = &request.name;
        if !name.starts_with('/') {
            return self.open_merge(request)?.compare().map_err(self.failed(name));
        }

        let record_file = host_path::record_path(&self.dir, request);
        let actions = match request.record {
            true => host_path::record(&record_file, request).map(|()| BTreeMap::new()),
            false => host_path::compare(&record_file, request),
        };
        actions.map_err(self.failed(name))
    }

    /// Returns the groups of files in which [`Self::compare_files`] may find something to do.
    pub(crate) fn changed_groups(
        &self,
        request: &CompareVolumeFilesRequest,
    ) -> Result<Vec<u32>, VolumeError> {
        Ok(self.open_merge(request)?.changed_groups())
    }

    /// Applies the project's changes to a volume, except for those that conflict with a task's.
    /// `image` has the contents if the request does not. `writer` is the UID and GID of a task that
    /// is going to write to the mounted path.
    pub(crate) fn deliver_files(
        &self,
        request: &CompareVolumeFilesRequest,
        image: Option<&FileImage>,
        writer: Option<(u32, u32)>,
    ) -> Result<(), VolumeError> {
        self.check_not_held(&request.name)?;
        self.open_merge(request)?.deliver(image, writer).map_err(self.failed(&request.name))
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
