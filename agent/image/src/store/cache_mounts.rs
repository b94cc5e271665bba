//! Folders that commands of builds find again (`RUN --mount=type=cache`): a compiler's objects, downloaded packages. Copies
//! of contexts on other hosts are kept in the same way.
//!
//! Each is `build/mounts/HASH/N`: the first for all who share it, further ones for those who want one for
//! themselves while another has it. Nobody removes one that is in use.
//!
//! The agent changes nothing in one that commands can write to: they could lead it out by a link. What a new one
//! begins with is written elsewhere, and it appears whole.

use std::collections::HashMap;
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use shoal_files::{Folder, Walk};
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

use super::layout::names;
use super::staging::Staging;
use super::{Inner, Layout};
use crate::error::ImageError;
use crate::oci::digest::Digest;

/// Says what it is called.
const NAME: &str = "name";
/// Marks the time of the last use; its ending is the number of the folder that it is about.
const USED: &str = "used";
/// What a new one is called until it has its place.
const FILES: &str = "files";

/// How the ids of contexts' copies begin. No name that a Dockerfile makes up gives one: it is no digit of a hash.
const CONTEXT: &str = "x";

/// How those come along who want the same at the same time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sharing {
    Shared,
    /// A further one is made.
    Private,
    /// One after another.
    Locked,
}

/// What a new one is like.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Like {
    pub(crate) mode: u32,
    pub(crate) owner: (u32, u32),
}

/// Makes the folder that a new one is, with what it begins with.
pub(crate) type Fill = Box<dyn FnOnce(&Arc<Inner>, &Path) -> Result<(), ImageError> + Send>;

/// A folder and its place in the list.
type Place = (String, usize);

#[derive(Default)]
pub(crate) struct Caches {
    locks: Mutex<HashMap<Place, Arc<RwLock<()>>>>,
    /// Held while a folder is made or removed: those of one name share its parent.
    changing: Mutex<()>,
}

/// A folder in use.
pub(crate) struct Held {
    pub(crate) path: PathBuf,
    _lock: Lock,
}

enum Lock {
    Shared { _guard: OwnedRwLockReadGuard<()> },
    Alone { _guard: OwnedRwLockWriteGuard<()> },
}

/// A line of the list.
#[derive(Debug, Clone)]
pub struct CachedFolder {
    /// By which it can be told.
    pub id: String,
    /// As the Dockerfile calls it, or the host and path of a context.
    pub name: String,
    /// It is a context's copy, and no cache mount.
    pub is_context: bool,
    /// Bytes of its files.
    pub size: u64,
    /// When it was made.
    pub created: SystemTime,
    /// When it was used last.
    pub used: SystemTime,
    /// By a command that runs.
    pub in_use: bool,
}

impl Caches {
    fn lock(&self, place: Place) -> Arc<RwLock<()>> {
        let mut locks = self.locks.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(locks.entry(place).or_default())
    }

    async fn hold(&self, id: &str, sharing: Sharing) -> (usize, Lock) {
        let first = self.lock((id.to_owned(), 0));
        match sharing {
            Sharing::Shared => (0, Lock::Shared { _guard: first.read_owned().await }),
            Sharing::Locked => (0, Lock::Alone { _guard: first.write_owned().await }),
            Sharing::Private => {
                let mut number = 0;
                loop {
                    if let Ok(guard) = self.lock((id.to_owned(), number)).try_write_owned() {
                        return (number, Lock::Alone { _guard: guard });
                    }
                    number += 1;
                }
            }
        }
    }
}

fn root(layout: &Layout) -> PathBuf {
    layout.build().join("mounts")
}

fn hash(name: &str) -> String {
    Digest::of(name.as_bytes()).hex()[..32].to_owned()
}

impl Inner {
    /// The folder of that name, once it may be used; made when there is none, and filled if that is said.
    pub(crate) async fn hold_cache(
        self: &Arc<Self>,
        name: &str,
        sharing: Sharing,
        like: Like,
        fill: Option<Fill>,
    ) -> Result<Held, ImageError> {
        self.hold_folder(hash(name), name, sharing, like, fill).await
    }

    /// The place of a context's copy, for one build alone.
    pub(crate) async fn hold_context(self: &Arc<Self>, name: &str) -> Result<Held, ImageError> {
        let owner = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
        let id = format!("{CONTEXT}{}", hash(name));
        self.hold_folder(id, name, Sharing::Private, Like { mode: 0o700, owner }, None).await
    }

    async fn hold_folder(
        self: &Arc<Self>,
        id: String,
        name: &str,
        sharing: Sharing,
        like: Like,
        fill: Option<Fill>,
    ) -> Result<Held, ImageError> {
        let (number, lock) = self.caches.hold(&id, sharing).await;
        // Of those who share one, the first makes it, and the others wait until it is whole.
        let making = self.caches.lock((format!("{id}/new"), number)).write_owned().await;
        let name = name.to_owned();
        self.blocking("a cache mount", move |inner| {
            let _making = making;
            let folder = root(inner.content.layout()).join(id);
            let path = folder.join(number.to_string());
            let new = match path.is_dir() {
                true => None,
                false => Some(inner.make_cache(like, fill)?),
            };
            let _changing = inner.caches.changing.lock().unwrap_or_else(PoisonError::into_inner);
            let placed = place(&folder, &path, &name, new.as_ref());
            placed.map_err(|error| ImageError::io("create", &path, error))?;
            Ok(Held { path, _lock: lock })
        })
        .await
    }

    /// A new one, which nobody sees yet. Whoever is killed in between begins anew.
    fn make_cache(self: &Arc<Self>, like: Like, fill: Option<Fill>) -> Result<Staging, ImageError> {
        let staging = self.content.staging()?;
        let new = staging.path().join(FILES);
        let io = |error| ImageError::io("create", &new, error);
        match fill {
            None => fs::create_dir(&new).map_err(io)?,
            Some(fill) => {
                fill(self, &new)?;
                // After a power cut, a name without its files would count as a cache that is there.
                self.content.sync()?;
            }
        }
        chown(&new, Some(like.owner.0), Some(like.owner.1)).map_err(io)?;
        fs::set_permissions(&new, fs::Permissions::from_mode(like.mode)).map_err(io)?;
        Ok(staging)
    }

    pub(crate) fn cached_folders(&self) -> Result<Vec<CachedFolder>, ImageError> {
        let root = root(self.content.layout());
        if !root.is_dir() {
            return Ok(Vec::new());
        }
        let mut found = Vec::new();
        for id in names(&root)? {
            let folder = root.join(&id);
            let numbers = names(&folder)?.into_iter().filter_map(|name| name.parse::<usize>().ok());
            let time = |path: &Path| fs::metadata(path).and_then(|found| found.modified()).ok();
            let name = fs::read_to_string(folder.join(NAME)).unwrap_or_default();
            for number in numbers {
                let path = folder.join(number.to_string());
                let used = time(&use_mark(&path)).unwrap_or(SystemTime::UNIX_EPOCH);
                found.push(CachedFolder {
                    id: if number == 0 { id.clone() } else { format!("{id}-{number}") },
                    name: name.clone(),
                    is_context: id.starts_with(CONTEXT),
                    size: size(&path),
                    created: time(&folder.join(NAME)).unwrap_or(used),
                    used,
                    in_use: self.caches.lock((id.clone(), number)).try_write().is_err(),
                });
            }
        }
        found.sort_by_key(|folder| folder.used);
        Ok(found)
    }

    /// Removes those that nobody uses, the oldest first; returns their ids and the bytes that they held.
    pub(crate) fn prune_caches(
        &self,
        until: Option<SystemTime>,
        keep_bytes: u64,
    ) -> Result<(Vec<String>, u64), ImageError> {
        self.prune_folders(self.cached_folders()?, until, keep_bytes)
    }

    /// Removes the copies of contexts that no build has now: they can be had again. Returns the bytes that they held.
    pub(crate) fn drop_contexts(&self) -> u64 {
        let mut folders = self.cached_folders().unwrap_or_default();
        folders.retain(|folder| folder.is_context);
        self.prune_folders(folders, None, 0).map_or(0, |(_, freed)| freed)
    }

    fn prune_folders(
        &self,
        folders: Vec<CachedFolder>,
        until: Option<SystemTime>,
        keep_bytes: u64,
    ) -> Result<(Vec<String>, u64), ImageError> {
        let mut total: u64 = folders.iter().map(|folder| folder.size).sum();
        let (mut removed, mut freed) = (Vec::new(), 0);
        for folder in folders {
            let is_spared = until.is_some_and(|until| folder.used >= until);
            if is_spared || (keep_bytes > 0 && total <= keep_bytes) {
                continue;
            }
            let (id, number) = folder.id.split_once('-').unwrap_or((&folder.id, "0"));
            let place = (id.to_owned(), number.parse().unwrap_or(0));
            let lock = self.caches.lock(place);
            let Ok(_alone) = lock.try_write() else { continue };
            let _changing = self.caches.changing.lock().unwrap_or_else(PoisonError::into_inner);
            let parent = root(self.content.layout()).join(id);
            self.content.janitor().discard(&parent.join(number))?;
            if names(&parent)?.iter().all(|name| name.parse::<usize>().is_err()) {
                self.content.janitor().discard(&parent)?;
            }
            total -= folder.size;
            freed += folder.size;
            removed.push(folder.id);
        }
        Ok((removed, freed))
    }

    /// Removes what nobody has used for long.
    pub(crate) fn trim_caches(&self, age: Duration) {
        if let Err(error) = self.prune_caches(SystemTime::now().checked_sub(age), 0) {
            tracing::warn!(%error, "can't trim the folders that builds keep");
        }
    }
}

fn use_mark(folder: &Path) -> PathBuf {
    folder.with_file_name(USED).with_extension(folder.file_name().unwrap_or_default())
}

/// Marks that one is used, and puts it in its place if it is new.
fn place(folder: &Path, path: &Path, name: &str, new: Option<&Staging>) -> std::io::Result<()> {
    fs::create_dir_all(folder)?;
    if !folder.join(NAME).exists() {
        fs::write(folder.join(NAME), name)?;
    }
    fs::write(use_mark(path), "")?;
    match new {
        Some(new) => fs::rename(new.path().join(FILES), path),
        None => Ok(()),
    }
}

/// Bytes that files take of the disk; what can't be read counts for nothing.
fn size(path: &Path) -> u64 {
    let Ok(folder) = Folder::at(path) else { return 0 };
    let mut walk = Walk::new(&folder);
    let mut size = fs::metadata(path).map_or(0, |found| found.blocks() * 512);
    while let Ok(Some(entry)) = walk.next() {
        size += u64::try_from(entry.found.st_blocks).unwrap_or(0) * 512;
    }
    size
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::RegistryConfig;
    use crate::store::ImageStore;

    const LIKE: Like = Like { mode: 0o750, owner: (0, 0) };

    /// Writes a text, and ends as is said.
    fn fill(text: &'static str, end: Result<(), ImageError>) -> Option<Fill> {
        Some(Box::new(move |store: &Arc<Inner>, path: &Path| {
            fs::create_dir(path).unwrap();
            std::thread::sleep(Duration::from_millis(50));
            assert!(store.cached_folders().unwrap().is_empty(), "it is there before it is whole");
            fs::write(path.join("text"), text).unwrap();
            end
        }))
    }

    #[tokio::test]
    async fn a_new_one_is_filled_once_and_seen_when_it_is_whole() {
        if !rustix::process::geteuid().is_root() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let store = ImageStore::open(dir.path(), RegistryConfig::default()).await.unwrap();
        let hold = |fill| store.inner.hold_cache("a", Sharing::Shared, LIKE, fill);
        let stopped = Err(ImageError::Interrupted("the work".to_owned()));
        assert!(hold(fill("half", stopped)).await.is_err());
        let (first, second) = tokio::join!(hold(fill("one", Ok(()))), hold(fill("two", Ok(()))));
        let (first, second) = (first.unwrap(), second.unwrap());
        assert_eq!(first.path, second.path);
        assert_eq!(fs::read_to_string(first.path.join("text")).unwrap(), "one");
        assert_eq!(fs::metadata(&first.path).unwrap().mode() & 0o7777, LIKE.mode);
    }
}
