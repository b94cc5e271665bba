//! Incrementally syncs a build context from another host. The node keeps a mirror between builds.
//! The client lists its files, learns which the mirror lacks, and sends those as an archive.
//!
//! Each mirrored file has a client-supplied version that changes whenever the file does. Versions
//! are saved once the mirror is complete and are invalidated by a reboot, because the data is not
//! fsynced. A file that contains a build secret is removed when the build ends.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{FileType, fremovexattr};
use sha2::{Digest as _, Sha256};
use shoal_files::{Entry, SafeDir, Walk, XattrReader, kind, remove_tree};
use shoal_lock::Mutex;
use shoal_proto::v1::{BuildSecret, CachedFiles, ListedFile};
use tokio::io::AsyncRead;
use tokio::sync::mpsc;

use super::context::{OpenContext, extract_to, receive};
use crate::build::progress::Reporter;
use crate::concurrency::blocking::run_blocking;
use crate::store::{CacheGuard, Inner, boot_id};

const FILES: &str = "files";
const VERSIONS: &str = "versions";
/// Maximum number of list entries to track, about 60 MB. Further entries are always reported as
/// missing.
const MAX_ENTRIES: usize = 1_000_000;
/// Number of files containing secrets at which the whole mirror is discarded.
const MAX_SECRET_FILES: usize = 100;

/// A truncated SHA-256, which gives paths and versions a fixed size.
type ShortHash = [u8; 16];

/// The secrets that a build has received so far.
pub(in crate::build) type KnownSecrets = Arc<Mutex<Vec<BuildSecret>>>;

/// A context directory streamed from a remote client.
pub struct RemoteContext {
    /// An identifier that is stable across builds: the client's host and path.
    pub name: String,
    /// The directory listing, in batches.
    pub files: mpsc::Receiver<Vec<ListedFile>>,
    /// An archive of the files that the mirror lacks and of all entries that are not regular files.
    pub archive: Box<dyn AsyncRead + Send + Unpin>,
}

/// The node's cached copy of a remote context.
struct Mirror {
    cache: CacheGuard,
    store: Arc<Inner>,
    secrets: KnownSecrets,
}

impl Drop for Mirror {
    fn drop(&mut self) {
        let root = self.cache.path.join(FILES);
        let secrets = self.secrets.lock().clone();
        let remove_secrets = || {
            let found = SafeDir::from_path(&root).and_then(|top| find_secret_files(&top, &secrets));
            found.is_ok_and(|paths| {
                paths.len() < MAX_SECRET_FILES
                    && paths.iter().all(|path| fs::remove_file(root.join(path)).is_ok())
            })
        };
        let secrets_removed = secrets.is_empty() || run_blocking(remove_secrets);
        // A partial mirror is useless and may be the reason the disk is full.
        if !secrets_removed || !self.cache.path.join(VERSIONS).exists() {
            let _ = self.store.content.deleter().discard(&root);
        }
    }
}

/// The client's listing of the context.
#[derive(Default)]
struct List {
    by_path: HashMap<ShortHash, Item>,
    length: usize,
}

struct Item {
    /// The position in the listing.
    number: usize,
    is_dir: bool,
    /// The file's version, or `None` if changes cannot be detected reliably.
    version: Option<ShortHash>,
}

fn short_hash(bytes: &[u8]) -> ShortHash {
    Sha256::digest(bytes)[..size_of::<ShortHash>()]
        .try_into()
        .expect("slice has the length of the array")
}

impl List {
    fn add(&mut self, file: &ListedFile) {
        if self.length < MAX_ENTRIES {
            let version = (!file.version.is_empty()).then(|| short_hash(&file.version));
            let item = Item { number: self.length, is_dir: file.is_dir, version };
            self.by_path.insert(short_hash(&file.path), item);
            self.length += 1;
        }
    }

    /// Removes entries that do not match the list from the mirror. Returns a bitmap of the listed
    /// entries that are up to date.
    fn prune_mirror(&self, mirror: &Path) -> io::Result<Vec<u8>> {
        let versions = take_versions(mirror)?;
        let root = mirror.join(FILES);
        fs::create_dir_all(&root)?;
        let top = SafeDir::from_path(&root)?;
        let mut walk = Walk::new(&top);
        let mut attributes = XattrReader::new();
        let mut up_to_date = vec![0; self.length.div_ceil(8)];

        while let Some(entry) = walk.next()? {
            let path = short_hash(entry.path.as_os_str().as_bytes());
            match (kind(&entry.stat), self.by_path.get(&path)) {
                (FileType::Directory, Some(Item { is_dir: true, .. })) => {
                    // Clear the xattrs. The archive restores the current set.
                    let dir = entry.dir.open_dir_nofollow(Path::new(&entry.name))?;
                    for name in attributes.read(&dir)?.keys() {
                        fremovexattr(&dir, OsStr::from_bytes(name))?;
                    }
                }
                (FileType::Directory, _) => {
                    walk.skip_dir();
                    remove_tree(&proc_path(&entry))?;
                }
                (FileType::RegularFile, Some(Item { number, version: Some(version), .. }))
                    if versions.get(&path) == Some(version) =>
                {
                    up_to_date[number / 8] |= 1 << (number % 8);
                }
                _ => fs::remove_file(proc_path(&entry))?,
            }
        }
        Ok(up_to_date)
    }

    /// Saves the versions, marking the mirror as complete.
    fn save_versions(&self, mirror: &Path) -> io::Result<()> {
        let mut bytes = boot_id().into_bytes();
        for (path, item) in &self.by_path {
            bytes.extend(item.version.iter().flat_map(|version| path.iter().chain(version)));
        }
        fs::write(mirror.join(VERSIONS), bytes)
    }
}

/// Returns a short /proc path for `entry`. Its full path within the mirror could exceed PATH_MAX.
fn proc_path(entry: &Entry) -> PathBuf {
    Path::new(&format!("/proc/self/fd/{}", entry.dir.as_fd().as_raw_fd())).join(&entry.name)
}

/// Finds up to [`MAX_SECRET_FILES`] files under `top` whose contents equal a secret.
fn find_secret_files(top: &SafeDir, secrets: &[BuildSecret]) -> io::Result<Vec<PathBuf>> {
    let mut walk = Walk::new(top);
    let mut found = Vec::new();
    while found.len() < MAX_SECRET_FILES
        && let Some(entry) = walk.next()?
    {
        let size = usize::try_from(entry.stat.st_size).unwrap_or(0);
        let size_matches = size > 0 && secrets.iter().any(|secret| secret.data.len() == size);
        if size_matches && kind(&entry.stat) == FileType::RegularFile {
            let content = fs::read(proc_path(&entry))?;
            if secrets.iter().any(|secret| secret.data == content) {
                found.push(entry.path);
            }
        }
    }
    Ok(found)
}

/// Loads the mirror's versions by path hash, and deletes the version file because the mirror is
/// about to change.
fn take_versions(mirror: &Path) -> io::Result<HashMap<ShortHash, ShortHash>> {
    let bytes = match fs::read(mirror.join(VERSIONS)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(HashMap::new()),
        read => read?,
    };
    fs::remove_file(mirror.join(VERSIONS))?;
    let boot = boot_id();
    let pairs = bytes.strip_prefix(boot.as_bytes()).filter(|_| !boot.is_empty());
    let (shorts, _) = pairs.unwrap_or_default().as_chunks();
    Ok(shorts.chunks_exact(2).map(|pair| (pair[0], pair[1])).collect())
}

/// Updates the mirror and holds it exclusively until the build ends. `context` is the context's
/// name in the build.
pub(in crate::build) async fn open(
    store: &Arc<Inner>,
    context: &str,
    mut remote: RemoteContext,
    secrets: KnownSecrets,
    report: &Reporter,
) -> io::Result<OpenContext> {
    let mut list = List::default();
    while let Some(files) = remote.files.recv().await {
        files.iter().for_each(|file| list.add(file));
    }
    let cache = store.acquire_context(&remote.name).await.map_err(io::Error::other)?;
    let mirror = Mirror { cache, store: Arc::clone(store), secrets };

    // Move the mirror into the blocking tasks, because they may outlive a cancelled build.
    let pruning = store
        .spawn(move |_| list.prune_mirror(&mirror.cache.path).map(|bits| (list, mirror, bits)));
    let (list, mirror, bits) = pruning.await.map_err(io::Error::other)??;
    report.report_cached_files(CachedFiles { context: context.to_owned(), bits }).await;
    receive(store, remote.archive, move |store, archive, stop| {
        let root = mirror.cache.path.join(FILES);
        extract_to(store, archive, &root, stop)?;
        let top = SafeDir::from_path(&root)?;
        list.save_versions(&mirror.cache.path)?;
        Ok(OpenContext::new(top, Some(Arc::new(mirror))))
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(entries: &[(&str, &str)]) -> List {
        let mut list = List::default();
        for (path, version) in entries {
            list.add(&ListedFile {
                path: path.trim_end_matches('/').as_bytes().to_vec(),
                version: version.as_bytes().to_vec(),
                is_dir: path.ends_with('/'),
            });
        }
        list
    }

    #[test]
    fn mirror_keeps_only_files_with_matching_versions() {
        let mirror = tempfile::tempdir().unwrap();
        let (mirror, root) = (mirror.path(), mirror.path().join(FILES));
        for path in ["a/same", "a/changed", "a/recent", "gone/file", "now-a-file/file"] {
            fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
            fs::write(root.join(path), "").unwrap();
        }
        std::os::unix::fs::symlink("a", root.join("link")).unwrap();
        let before = [("a/same", "1"), ("a/changed", "1"), ("a/recent", ""), ("a/lost", "1")];
        list(&before).save_versions(mirror).unwrap();
        let now = list(&[
            ("a/", ""),
            ("a/same", "1"),
            ("a/changed", "2"),
            ("a/recent", ""),
            ("a/lost", "1"),
            ("now-a-file", "1"),
            ("link/", ""),
        ]);
        assert_eq!(now.prune_mirror(mirror).unwrap(), [0b10]);
        let names = |dir: &Path| fs::read_dir(dir).unwrap().count();
        assert_eq!((names(&root), names(&root.join("a"))), (1, 1));
        // No archive arrived, so no version is known any more.
        assert_eq!(now.prune_mirror(mirror).unwrap(), [0]);
    }
}
