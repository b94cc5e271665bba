//! Persists the node's list of container-writable directories, and keeps a copy in the run directory for the
//! runtime's `cp` helper.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use shoal_files::atomic;
use shoal_files::writable_dirs::{MOST_BYTES, Written};

/// Number of entries at which missing paths are pruned. Below it, entries on unmounted disks are
/// kept.
const MANY: usize = 10_000;

#[derive(Debug)]
pub(crate) struct WrittenFolders {
    file: PathBuf,
    copy: PathBuf,
    /// GID of the agent's socket, which may read the copy.
    group: u32,
    known: Mutex<Known>,
}

#[derive(Debug)]
struct Known {
    written: Written,
    /// Entry count that triggers the next pruning.
    most: usize,
}

impl WrittenFolders {
    /// Loads the list and publishes its copy. `own` lists the agent's directories that hold
    /// container and image files.
    ///
    /// # Errors
    ///
    /// Returns an error if the list cannot be read or the copy cannot be written.
    pub(crate) fn open(
        file: PathBuf,
        copy: PathBuf,
        group: u32,
        own: impl IntoIterator<Item = PathBuf>,
    ) -> io::Result<Self> {
        let mut written = Written::read(&file)?;
        // The directory may not exist yet.
        let by_parent =
            |folder: &Path| Some(folder.parent()?.canonicalize().ok()?.join(folder.file_name()?));
        let real = |folder: PathBuf| folder.canonicalize().ok().or_else(|| by_parent(&folder));
        written.folders.extend(own.into_iter().filter_map(real));
        publish(&copy, group, &written)?;
        let known = Known { most: MANY.max(2 * written.count()), written };
        Ok(Self { file, copy, group, known: Mutex::new(known) })
    }

    /// Adds entries durably. Must be called before a container gets access to them.
    ///
    /// # Errors
    ///
    /// Returns an error if the list cannot be written or is too large.
    pub(crate) fn add(&self, wanted: &Written) -> io::Result<()> {
        if wanted.count() == 0 {
            return Ok(());
        }
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let new = wanted.additions_to(&known.written);
        if new.count() == 0 {
            return Ok(());
        }
        if known.written.count() >= known.most {
            self.drop_missing(&mut known)?;
        }
        append(&self.file, &new)?.sync_data()?;
        append(&self.copy, &new)?;
        known.written.extend(new);
        Ok(())
    }

    /// Returns the path of the client-readable copy.
    pub(crate) fn copy(&self) -> &Path {
        &self.copy
    }

    /// Returns a snapshot of the list.
    pub(crate) fn all(&self) -> Written {
        self.ask(Written::clone)
    }

    /// Runs a query on the list without cloning it.
    pub(crate) fn ask<T>(&self, question: impl FnOnce(&Written) -> T) -> T {
        question(&self.known.lock().unwrap_or_else(PoisonError::into_inner).written)
    }

    fn drop_missing(&self, known: &mut Known) -> io::Result<()> {
        let Written { folders, guarded, sources, prior_links } = &mut known.written;
        let is_there = |path: &PathBuf| !matches!(path.try_exists(), Ok(false));
        folders.retain(is_there);
        sources.retain(|(_, place)| is_there(&place.into()));
        prior_links.retain(|(link, _)| Path::new(link).is_symlink());
        guarded.retain(|path| path.ancestors().any(|folder| folders.contains(folder)));
        known.most = MANY.max(2 * known.written.count());
        self.replace(&known.written)
    }

    fn replace(&self, written: &Written) -> io::Result<()> {
        atomic::replace(&self.file, |file| file.write_all(&written.encode()))?;
        publish(&self.copy, self.group, written)
    }
}

fn append(path: &Path, new: &Written) -> io::Result<File> {
    let mut file = File::options().append(true).create(true).mode(0o600).open(path)?;
    let bytes = new.encode();
    if file.metadata()?.len() + bytes.len() as u64 > MOST_BYTES {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    file.write_all(&bytes)?;
    Ok(file)
}

fn publish(copy: &Path, group: u32, written: &Written) -> io::Result<()> {
    let partial = copy.with_extension("partial");
    let mut file =
        File::options().write(true).create(true).truncate(true).mode(0o600).open(&partial)?;
    file.write_all(&written.encode())?;
    fchown(&file, None, Some(group))?;
    file.set_permissions(Permissions::from_mode(0o640))?;
    fs::rename(partial, copy)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn persists_entries_and_prunes_missing_paths() {
        let dir = tempfile::tempdir().unwrap();
        let (copy, group) = (dir.path().join("copy"), dir.path().metadata().unwrap().gid());
        let open =
            || WrittenFolders::open(dir.path().join("file"), copy.clone(), group, []).unwrap();
        let of = |folders| Written { folders, ..Written::default() };
        let there = of([dir.path().to_owned()].into());
        open().add(&there).unwrap();
        fs::remove_file(&copy).unwrap();
        let list = open();
        assert_eq!(Written::read(&copy).unwrap(), there);

        list.add(&of((0..MANY).map(|number| dir.path().join(number.to_string())).collect()))
            .unwrap();
        list.add(&of(["/".into()].into())).unwrap();
        drop(open());
        assert_eq!(Written::read(&copy).unwrap(), of(["/".into(), dir.path().into()].into()));
    }
}
