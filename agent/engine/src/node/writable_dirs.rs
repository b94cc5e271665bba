//! Persists the node's list of container-writable directories, and keeps a copy in the run
//! directory for the runtime's `cp` helper.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use shoal_files::atomic;
use shoal_files::writable_dirs::{MAX_BYTES, WritableDirs};
use shoal_lock::Mutex;

/// Number of entries at which missing paths are pruned. Below it, entries on unmounted disks are
/// kept.
const PRUNE_THRESHOLD: usize = 10_000;

#[derive(Debug)]
pub(crate) struct WritableDirStore {
    file: PathBuf,
    copy: PathBuf,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    written: WritableDirs,
    /// Entry count that triggers the next pruning.
    prune_at: usize,
}

impl WritableDirStore {
    /// Loads the list and publishes its copy. `agent_dirs` lists the agent's directories that hold
    /// container and image files.
    ///
    /// # Errors
    ///
    /// Returns an error if the list cannot be read or the copy cannot be written.
    pub(crate) fn open(
        file: PathBuf,
        copy: PathBuf,
        agent_dirs: impl IntoIterator<Item = PathBuf>,
    ) -> io::Result<Self> {
        let mut written = WritableDirs::read(&file)?;
        // The directory may not exist yet.
        let by_parent =
            |dir: &Path| Some(dir.parent()?.canonicalize().ok()?.join(dir.file_name()?));
        let real = |dir: PathBuf| dir.canonicalize().ok().or_else(|| by_parent(&dir));
        written.dirs.extend(agent_dirs.into_iter().filter_map(real));
        publish(&copy, &written)?;
        let state = State { prune_at: PRUNE_THRESHOLD.max(2 * written.count()), written };
        Ok(Self { file, copy, state: Mutex::new(state) })
    }

    /// Adds entries durably. Must be called before a container gets access to them.
    ///
    /// # Errors
    ///
    /// Returns an error if the list cannot be written or is too large.
    pub(crate) fn add(&self, wanted: &WritableDirs) -> io::Result<()> {
        if wanted.count() == 0 {
            return Ok(());
        }
        let mut state = self.state.lock();
        let new = wanted.additions_to(&state.written);
        if new.count() == 0 {
            return Ok(());
        }
        if state.written.count() >= state.prune_at {
            self.drop_missing(&mut state)?;
        }
        append(&self.file, &new)?.sync_data()?;
        append(&self.copy, &new)?;
        state.written.extend(new);
        Ok(())
    }

    /// Returns the path of the copy for the `cp` helper.
    pub(crate) fn copy_path(&self) -> &Path {
        &self.copy
    }

    /// Returns a snapshot of the list.
    pub(crate) fn snapshot(&self) -> WritableDirs {
        self.with(WritableDirs::clone)
    }

    /// Runs a query on the list without cloning it.
    pub(crate) fn with<T>(&self, query: impl FnOnce(&WritableDirs) -> T) -> T {
        query(&self.state.lock().written)
    }

    fn drop_missing(&self, state: &mut State) -> io::Result<()> {
        let WritableDirs { dirs, guarded, sources, prior_links } = &mut state.written;
        let exists = |path: &PathBuf| !matches!(path.try_exists(), Ok(false));
        dirs.retain(exists);
        sources.retain(|(_, target)| exists(&target.into()));
        prior_links.retain(|(link, _)| Path::new(link).is_symlink());
        guarded.retain(|path| path.ancestors().any(|dir| dirs.contains(dir)));
        state.prune_at = PRUNE_THRESHOLD.max(2 * state.written.count());
        self.replace(&state.written)
    }

    fn replace(&self, written: &WritableDirs) -> io::Result<()> {
        atomic::replace(&self.file, |file| file.write_all(&written.encode()))?;
        publish(&self.copy, written)
    }
}

fn append(path: &Path, new: &WritableDirs) -> io::Result<File> {
    let mut file = File::options().append(true).create(true).mode(0o600).open(path)?;
    let bytes = new.encode();
    if file.metadata()?.len() + bytes.len() as u64 > MAX_BYTES {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    file.write_all(&bytes)?;
    Ok(file)
}

fn publish(copy: &Path, written: &WritableDirs) -> io::Result<()> {
    let partial = copy.with_extension("partial");
    let mut file =
        File::options().write(true).create(true).truncate(true).mode(0o600).open(&partial)?;
    file.write_all(&written.encode())?;
    fs::rename(partial, copy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn persists_entries_and_prunes_missing_paths() {
        let dir = tempfile::tempdir().unwrap();
        let copy = dir.path().join("copy");
        let open = || WritableDirStore::open(dir.path().join("file"), copy.clone(), []).unwrap();
        let of = |dirs| WritableDirs { dirs, ..WritableDirs::default() };
        let existing = of([dir.path().to_owned()].into());
        open().add(&existing).unwrap();
        fs::remove_file(&copy).unwrap();
        let list = open();
        assert_eq!(WritableDirs::read(&copy).unwrap(), existing);

        list.add(&of((0..PRUNE_THRESHOLD)
            .map(|number| dir.path().join(number.to_string()))
            .collect()))
            .unwrap();
        list.add(&of(["/".into()].into())).unwrap();
        drop(open());
        assert_eq!(WritableDirs::read(&copy).unwrap(), of(["/".into(), dir.path().into()].into()));
    }
}
