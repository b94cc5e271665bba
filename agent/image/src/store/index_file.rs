//! The index on the disk and in memory.
//!
//! The disk must have what an index names before it has the index, and to write all of a disk takes as long as others
//! have left it work. So whoever only adds something doesn't wait for that ([`Catalog::add`]): it is there for all to
//! see, and in a file that counts as long as the host runs, so that an agent that was killed is followed by one that
//! knows it. The disk catches up soon ([`Inner::settle`](super::Inner::settle)); a power cut before that costs what was
//! added last, and nothing else. Whoever takes something away waits ([`Catalog::update`]): its content goes next.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use rustix::fs::syncfs;
use shoal_files::atomic;
use tokio::sync::watch;

use super::index::Index;
use super::layout::Layout;
use super::retained_layers::boot;
use crate::error::ImageError;
use crate::oci::digest::Digest;

/// The index: read by anyone at any time, changed by one after another.
pub(crate) struct Catalog {
    path: PathBuf,
    /// The index with what was added last, behind the host's boot in which that was.
    recent: PathBuf,
    writer: Mutex<()>,
    current: watch::Sender<Arc<Index>>,
    /// As the disk has it, with all that it names.
    settled: Mutex<Arc<Index>>,
    /// Held by who writes that one. Comes after the writer's: whoever only adds something has nothing to do with it.
    disk: Mutex<()>,
}

/// What the disk still lacks.
pub(crate) struct Owed {
    index: Arc<Index>,
    settled: Arc<Index>,
}

impl Owed {
    /// Whether more than names.
    pub(crate) fn has_content(&self) -> bool {
        self.index.images != self.settled.images
    }
}

impl Catalog {
    pub(crate) fn load(layout: &Layout) -> Result<Self, ImageError> {
        let (path, recent) = (layout.index(), layout.recent());
        let settled = match fs::read(&path) {
            Ok(bytes) => Index::read(&bytes)
                .map_err(|reason| ImageError::Index { path: path.clone(), reason })?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Index::default(),
            Err(error) => return Err(ImageError::io("read", &path, error)),
        };
        let settled = Arc::new(settled);
        let current = left_over(&recent, &settled).map_or_else(|| Arc::clone(&settled), Arc::new);
        let (current, settled) = (watch::Sender::new(current), Mutex::new(settled));
        let (writer, disk) = (Mutex::default(), Mutex::default());
        Ok(Self { path, recent, writer, current, settled, disk })
    }

    /// The index as it is now.
    pub(crate) fn current(&self) -> Arc<Index> {
        Arc::clone(&self.current.borrow())
    }

    /// The same, each time that it changes.
    pub(crate) fn watch(&self) -> watch::Receiver<Arc<Index>> {
        self.current.subscribe()
    }

    fn settled(&self) -> Arc<Index> {
        Arc::clone(&self.settled.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Whether the disk has all of it.
    pub(crate) fn is_settled(&self) -> bool {
        Arc::ptr_eq(&self.current(), &self.settled())
    }

    /// Changes the index: on the disk first, then for all to see; not at all after an error.
    /// Blocks the thread.
    pub(crate) fn update<T>(
        &self,
        change: impl FnOnce(&mut Index) -> Result<T, ImageError>,
    ) -> Result<T, ImageError> {
        self.change(change, |index| {
            let _disk = self.disk.lock().unwrap_or_else(PoisonError::into_inner);
            let owed = Owed { index: self.current(), settled: self.settled() };
            if owed.has_content() {
                syncfs(File::open(self.path.with_file_name("."))?)?;
            }
            self.write(index)
        })
    }

    /// The same for what takes nothing away. The disk has it soon.
    pub(crate) fn add<T>(
        &self,
        change: impl FnOnce(&mut Index) -> Result<T, ImageError>,
    ) -> Result<T, ImageError> {
        self.change(change, |index| {
            let mut bytes = boot().into_bytes();
            serde_json::to_writer(&mut bytes, &**index)?;
            atomic::replace_unsynced(&self.recent, bytes)
        })
    }

    fn change<T>(
        &self,
        change: impl FnOnce(&mut Index) -> Result<T, ImageError>,
        write: impl FnOnce(&Arc<Index>) -> io::Result<()>,
    ) -> Result<T, ImageError> {
        let _writer = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        let old = self.current();
        let mut index = Index::clone(&old);
        let result = change(&mut index)?;
        if index != *old {
            index.count();
            let index = Arc::new(index);
            // The file is as it was: nothing is wrong with that.
            write(&index).map_err(|error| ImageError::io("write", &self.path, error))?;
            self.current.send_replace(index);
        }
        Ok(result)
    }

    /// The disk must have by now what it names.
    fn write(&self, index: &Arc<Index>) -> io::Result<()> {
        let bytes = serde_json::to_vec(&**index)?;
        atomic::replace(&self.path, |file| file.write_all(&bytes))?;
        *self.settled.lock().unwrap_or_else(PoisonError::into_inner) = Arc::clone(index);
        Ok(())
    }

    /// Whether an image is here that the disk may lack a part of.
    pub(crate) fn owes(&self, image: &Digest) -> bool {
        !self.settled().images.contains_key(image) && self.current().images.contains_key(image)
    }

    /// What the disk lacks, if anything.
    pub(crate) fn owed(&self) -> Option<Owed> {
        let _writer = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        let owed = Owed { index: self.current(), settled: self.settled() };
        (owed.index != owed.settled).then_some(owed)
    }

    /// Writes the index that the disk has all of by now.
    pub(crate) fn settle(&self, owed: &Owed) -> Result<(), ImageError> {
        let _disk = self.disk.lock().unwrap_or_else(PoisonError::into_inner);
        // Else something was taken away meanwhile: the disk has all of that, and this is older.
        if !Arc::ptr_eq(&self.settled(), &owed.settled) {
            return Ok(());
        }
        let written = self.write(&owed.index);
        written.map_err(|error| ImageError::io("write", &self.path, error))
    }

    /// Looks at the index while nobody can change it.
    pub(crate) fn hold<T>(&self, look: impl FnOnce(&Index) -> T) -> T {
        let _writer = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        look(&self.current())
    }
}

/// What an agent that was killed has added, and the disk may lack.
fn left_over(recent: &Path, settled: &Index) -> Option<Index> {
    let (bytes, boot) = (fs::read(recent).ok()?, boot());
    let index = bytes.strip_prefix(boot.as_bytes()).filter(|_| !boot.is_empty())?;
    Index::read(index).ok().filter(|index| index.is_after(settled))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(catalog: &Catalog) -> Vec<String> {
        let images = catalog.current().summaries().into_iter();
        let names: std::collections::BTreeSet<_> = images.flat_map(|image| image.tags).collect();
        names.into_iter().collect()
    }

    #[test]
    fn what_was_added_outlives_the_agent_and_a_power_cut_once_the_disk_has_it() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        let load = || Catalog::load(&layout).unwrap();
        let add = |catalog: &Catalog, name: &str| {
            let (id, name) = (Digest::of(name.as_bytes()), name.parse().unwrap());
            let record = super::super::Record {
                manifest: id.clone(),
                documents: [id.clone()].into(),
                layers: Vec::new(),
                size: 0,
                signatures: std::collections::BTreeMap::new(),
                created: None,
                platform: "linux/amd64".parse().unwrap(),
            };
            let added = catalog.add(|index| {
                index.insert(id.clone(), record, &[name], &id);
                Ok(())
            });
            added.unwrap();
            id
        };
        let cut_power = || {
            let text = fs::read_to_string(layout.recent()).unwrap();
            fs::write(layout.recent(), text.replacen(&boot(), "another boot\n", 1)).unwrap();
        };
        let catalog = load();
        let first = add(&catalog, "a:1");
        assert!(catalog.owes(&first));
        assert_eq!(names(&load()), ["a:1"], "the agent was killed");

        let owed = catalog.owed().unwrap();
        add(&catalog, "b:1");
        catalog.settle(&owed).unwrap();
        assert!(!catalog.owes(&first) && catalog.owed().unwrap().has_content());
        assert_eq!(names(&load()), ["a:1", "b:1"]);
        cut_power();
        assert_eq!(names(&load()), ["a:1"], "the disk may lack the other one");

        // What was taken away stays so, whatever was added before and is written late.
        add(&catalog, "c:1");
        let owed = catalog.owed().unwrap();
        let removed = catalog.update(|index| index.remove("a:1", false, |_| Vec::new()));
        assert_eq!(removed.unwrap().deleted, [first]);
        catalog.settle(&owed).unwrap();
        assert!(catalog.owed().is_none());
        assert_eq!(names(&load()), ["b:1", "c:1"]);
    }
}
