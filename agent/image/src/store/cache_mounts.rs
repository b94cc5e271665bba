//! Persistent directories for `RUN --mount=type=cache` and for mirrors of remote build contexts.
//!
//! Each is stored in `build/mounts/HASH/N`. Instance 0 is shared, and further instances are created
//! for private mounts while it is busy. A directory in use is never removed.
//!
//! The agent never modifies a directory that commands can write to, because they could plant
//! symlinks. A new cache is seeded in staging and then renamed into place.

use std::collections::HashMap;
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_files::{SafeDir, Walk};
use shoal_lock::Mutex;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

use super::layout::names;
use super::staging::Staging;
use super::{Inner, Layout};
use crate::error::ImageError;
use crate::oci::digest::Digest;

/// The file that stores the cache's name.
const NAME: &str = "name";
/// The file whose mtime records the last use. Its extension is the instance number.
const USED: &str = "used";
/// The name of a new cache directory while it is in staging.
const FILES: &str = "files";

/// The ID prefix of context mirrors. It is not a hex digit, so no cache mount ID can collide with
/// it.
const CONTEXT: &str = "x";

/// How concurrent users share a cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sharing {
    Shared,
    /// Create another instance if the cache is in use.
    Private,
    /// Wait for exclusive access.
    Locked,
}

/// The mode and owner of a new cache directory.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DirAttrs {
    pub(crate) mode: u32,
    pub(crate) owner: (u32, u32),
}

/// A callback that creates and seeds a new cache directory.
pub(crate) type Fill = Box<dyn FnOnce(&Arc<Inner>, &Path) -> Result<(), ImageError> + Send>;

/// A cache ID and instance number.
type InstanceKey = (String, usize);

#[derive(Default)]
pub(crate) struct Caches {
    locks: Mutex<HashMap<InstanceKey, Arc<RwLock<()>>>>,
    /// Held while an instance is created or removed, because instances share a parent directory.
    changing: Mutex<()>,
}

/// A guard for a cache directory that is in use.
pub(crate) struct CacheGuard {
    pub(crate) path: PathBuf,
    _lock: Lock,
}

enum Lock {
    Shared { _guard: OwnedRwLockReadGuard<()> },
    Exclusive { _guard: OwnedRwLockWriteGuard<()> },
}

/// A cache directory in the build cache listing.
#[derive(Debug, Clone)]
pub struct CachedDir {
    /// The unique ID.
    pub id: String,
    /// The cache mount's ID in the Dockerfile, or the host and path of a context.
    pub name: String,
    /// Whether this is a context mirror rather than a cache mount.
    pub is_context: bool,
    /// The disk usage in bytes.
    pub size: u64,
    /// The creation time.
    pub created: SystemTime,
    /// The time of the last use.
    pub used: SystemTime,
    /// Whether a running build is using it.
    pub in_use: bool,
}

impl Caches {
    /// Returns the lock of a cache instance without acquiring it.
    fn instance_lock(&self, key: InstanceKey) -> Arc<RwLock<()>> {
        let mut locks = self.locks.lock();
        Arc::clone(locks.entry(key).or_default())
    }

    /// Locks an instance of the cache `id` according to `sharing`. Returns its number and the
    /// guard.
    async fn acquire(&self, id: &str, sharing: Sharing) -> (usize, Lock) {
        let first = self.instance_lock((id.to_owned(), 0));
        match sharing {
            Sharing::Shared => (0, Lock::Shared { _guard: first.read_owned().await }),
            Sharing::Locked => (0, Lock::Exclusive { _guard: first.write_owned().await }),
            Sharing::Private => {
                let mut number = 0;
                loop {
                    if let Ok(guard) = self.instance_lock((id.to_owned(), number)).try_write_owned()
                    {
                        return (number, Lock::Exclusive { _guard: guard });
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
    /// Acquires the cache mount `name`, creating it and seeding it with `fill` if it does not
    /// exist.
    pub(crate) async fn acquire_cache(
        self: &Arc<Self>,
        name: &str,
        sharing: Sharing,
        attrs: DirAttrs,
        fill: Option<Fill>,
    ) -> Result<CacheGuard, ImageError> {
        self.acquire_dir(hash(name), name, sharing, attrs, fill).await
    }

    /// Removes all instances of the cache mount `name`, waiting for the commands that use them.
    pub(crate) async fn clear_cache(self: &Arc<Self>, name: &str) -> Result<(), ImageError> {
        let id = hash(name);
        let dir = root(self.content.layout()).join(&id);
        let listed = dir.clone();
        let list =
            move |_: &Arc<Self>| if listed.is_dir() { names(&listed) } else { Ok(Vec::new()) };
        for entry in self.blocking("a cache mount", list).await? {
            let Ok(number) = entry.parse::<usize>() else { continue };
            let exclusive = self.caches.instance_lock((id.clone(), number)).write_owned().await;
            let path = dir.join(entry);
            let remove = move |inner: &Arc<Self>| {
                let _exclusive = exclusive;
                inner.content.deleter().discard(&path)
            };
            self.blocking("a cache mount", remove).await?;
        }
        Ok(())
    }

    /// Acquires a context mirror directory for exclusive use.
    pub(crate) async fn acquire_context(
        self: &Arc<Self>,
        name: &str,
    ) -> Result<CacheGuard, ImageError> {
        let owner = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
        let id = format!("{CONTEXT}{}", hash(name));
        self.acquire_dir(id, name, Sharing::Private, DirAttrs { mode: 0o700, owner }, None).await
    }

    async fn acquire_dir(
        self: &Arc<Self>,
        id: String,
        name: &str,
        sharing: Sharing,
        attrs: DirAttrs,
        fill: Option<Fill>,
    ) -> Result<CacheGuard, ImageError> {
        let (number, lock) = self.caches.acquire(&id, sharing).await;
        // The first user of a shared cache creates it while the others wait.
        let creating = self.caches.instance_lock((format!("{id}/new"), number)).write_owned().await;
        let name = name.to_owned();

        self.blocking("a cache mount", move |inner| {
            let _creating = creating;
            let dir = root(inner.content.layout()).join(id);
            let path = dir.join(number.to_string());
            let new = match path.is_dir() {
                true => None,
                false => Some(inner.stage_cache(attrs, fill)?),
            };
            let _changing = inner.caches.changing.lock();
            let placed = install(&dir, &path, &name, new.as_ref());
            placed.map_err(|error| ImageError::io("create", &path, error))?;
            Ok(CacheGuard { path, _lock: lock })
        })
        .await
    }

    /// Creates a cache directory in staging, so that a crash cannot leave a partial cache.
    fn stage_cache(
        self: &Arc<Self>,
        attrs: DirAttrs,
        fill: Option<Fill>,
    ) -> Result<Staging, ImageError> {
        let staging = self.content.staging()?;
        let new = staging.path().join(FILES);
        let io = |error| ImageError::io("create", &new, error);
        match fill {
            None => fs::create_dir(&new).map_err(io)?,
            Some(fill) => {
                fill(self, &new)?;
                // Sync before the rename, or a power failure could leave a cache without its files.
                self.content.sync()?;
            }
        }
        chown(&new, Some(attrs.owner.0), Some(attrs.owner.1)).map_err(io)?;
        fs::set_permissions(&new, fs::Permissions::from_mode(attrs.mode)).map_err(io)?;
        Ok(staging)
    }

    /// Lists all cache mounts and context mirrors, least recently used first.
    pub(crate) fn cached_dirs(&self) -> Result<Vec<CachedDir>, ImageError> {
        self.cached_dirs_of("")
    }

    /// Lists the cache mounts and context mirrors of a cache scope, with which their names start.
    pub(crate) fn cached_dirs_of(&self, scope: &str) -> Result<Vec<CachedDir>, ImageError> {
        let root = root(self.content.layout());
        if !root.is_dir() {
            return Ok(Vec::new());
        }

        let mut found = Vec::new();
        for id in names(&root)? {
            let dir = root.join(&id);
            let name = fs::read_to_string(dir.join(NAME)).unwrap_or_default();
            if !name.starts_with(scope) {
                continue;
            }

            let numbers = names(&dir)?.into_iter().filter_map(|name| name.parse::<usize>().ok());
            let time = |path: &Path| fs::metadata(path).and_then(|found| found.modified()).ok();
            for number in numbers {
                let path = dir.join(number.to_string());
                let used = time(&use_mark(&path)).unwrap_or(SystemTime::UNIX_EPOCH);
                found.push(CachedDir {
                    id: if number == 0 { id.clone() } else { format!("{id}-{number}") },
                    name: name.clone(),
                    is_context: id.starts_with(CONTEXT),
                    size: size(&path),
                    created: time(&dir.join(NAME)).unwrap_or(used),
                    used,
                    in_use: self.caches.instance_lock((id.clone(), number)).try_write().is_err(),
                });
            }
        }

        found.sort_by_key(|dir| dir.used);
        Ok(found)
    }

    /// Removes unused cache directories, oldest first. Returns their IDs and the bytes freed.
    pub(crate) fn prune_caches(
        &self,
        until: Option<SystemTime>,
        keep_bytes: u64,
    ) -> Result<(Vec<String>, u64), ImageError> {
        self.prune_dirs(self.cached_dirs()?, until, keep_bytes)
    }

    /// Removes all context mirrors that are not in use, since clients can upload them again.
    /// Returns the bytes freed.
    pub(crate) fn drop_contexts(&self) -> u64 {
        let mut dirs = self.cached_dirs().unwrap_or_default();
        dirs.retain(|dir| dir.is_context);
        self.prune_dirs(dirs, None, 0).map_or(0, |(_, freed)| freed)
    }

    /// Removes idle `dirs` that were last used before `until`, in order, until `keep_bytes` remain.
    /// Returns their IDs and the bytes freed.
    pub(crate) fn prune_dirs(
        &self,
        dirs: Vec<CachedDir>,
        until: Option<SystemTime>,
        keep_bytes: u64,
    ) -> Result<(Vec<String>, u64), ImageError> {
        let mut total: u64 = dirs.iter().map(|dir| dir.size).sum();
        let mut removed = Vec::new();
        let mut freed = 0;

        for dir in dirs {
            let is_spared = until.is_some_and(|until| dir.used >= until);
            if is_spared || (keep_bytes > 0 && total <= keep_bytes) {
                continue;
            }

            let (id, number) = dir.id.split_once('-').unwrap_or((&dir.id, "0"));
            let key = (id.to_owned(), number.parse().unwrap_or(0));
            let lock = self.caches.instance_lock(key);
            let Ok(_exclusive) = lock.try_write() else { continue };

            let _changing = self.caches.changing.lock();
            let parent = root(self.content.layout()).join(id);
            self.content.deleter().discard(&parent.join(number))?;
            let has_instances = names(&parent)?.iter().any(|name| name.parse::<usize>().is_ok());
            if !has_instances {
                self.content.deleter().discard(&parent)?;
            }

            total -= dir.size;
            freed += dir.size;
            removed.push(dir.id);
        }
        Ok((removed, freed))
    }

    /// Removes the cache directories that have been unused for `age`.
    pub(crate) fn trim_caches(&self, age: Duration) {
        if let Err(error) = self.prune_caches(SystemTime::now().checked_sub(age), 0) {
            tracing::warn!(%error, "cannot trim build cache directories");
        }
    }
}

/// Returns the path of the file whose mtime records the last use of the instance `dir`.
fn use_mark(dir: &Path) -> PathBuf {
    dir.with_file_name(USED).with_extension(dir.file_name().unwrap_or_default())
}

/// Records a use of the cache, and moves it into place if it is new.
fn install(dir: &Path, path: &Path, name: &str, new: Option<&Staging>) -> std::io::Result<()> {
    fs::create_dir_all(dir)?;
    if !dir.join(NAME).exists() {
        fs::write(dir.join(NAME), name)?;
    }
    fs::write(use_mark(path), "")?;
    match new {
        Some(new) => fs::rename(new.path().join(FILES), path),
        None => Ok(()),
    }
}

/// Returns the disk usage of a directory in bytes, ignoring unreadable files.
fn size(path: &Path) -> u64 {
    let Ok(dir) = SafeDir::from_path(path) else { return 0 };
    let mut walk = Walk::new(&dir);
    let mut size = fs::metadata(path).map_or(0, |found| found.blocks() * 512);
    while let Ok(Some(entry)) = walk.next() {
        size += u64::try_from(entry.stat.st_blocks).unwrap_or(0) * 512;
    }
    size
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::RegistryConfig;
    use crate::store::ImageStore;

    const ATTRS: DirAttrs = DirAttrs { mode: 0o750, owner: (0, 0) };

    /// Returns a seed callback that writes `text` and then returns `end`.
    fn fill(text: &'static str, end: Result<(), ImageError>) -> Option<Fill> {
        Some(Box::new(move |store: &Arc<Inner>, path: &Path| {
            fs::create_dir(path).unwrap();
            std::thread::sleep(Duration::from_millis(50));
            assert!(
                store.cached_dirs().unwrap().is_empty(),
                "the cache is visible before it is complete"
            );
            fs::write(path.join("text"), text).unwrap();
            end
        }))
    }

    #[tokio::test]
    async fn new_cache_is_seeded_once_and_appears_atomically() {
        if shoal_prereq::lacks_root() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let store = ImageStore::open(dir.path(), RegistryConfig::default()).await.unwrap();
        let hold = |fill| store.inner.acquire_cache("a", Sharing::Shared, ATTRS, fill);
        let stopped = Err(ImageError::Interrupted("the work".to_owned()));
        assert!(hold(fill("half", stopped)).await.is_err());
        let (first, second) = tokio::join!(hold(fill("one", Ok(()))), hold(fill("two", Ok(()))));
        let (first, second) = (first.unwrap(), second.unwrap());
        assert_eq!(first.path, second.path);
        assert_eq!(fs::read_to_string(first.path.join("text")).unwrap(), "one");
        assert_eq!(fs::metadata(&first.path).unwrap().mode() & 0o7777, ATTRS.mode);
    }
}
