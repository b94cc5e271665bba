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
use shoal_files::{Attributes, Entry, Folder, Walk, kind, remove_tree};
use shoal_proto::v1::{BuildSecret, KeptFiles, ListedFile};
use tokio::io::AsyncRead;
use tokio::sync::mpsc;

use super::context::{Opened, extract_to, receive};
use crate::build::progress::Report;
use crate::store::{Held, Inner, boot};

const FILES: &str = "files";
const VERSIONS: &str = "versions";
/// Maximum number of list entries to track, about 60 MB. Further entries are always reported as
/// missing.
const MOST: usize = 1_000_000;
/// Number of files containing secrets at which the whole mirror is discarded.
const MOST_SECRETS: usize = 100;

/// A truncated SHA-256, which gives paths and versions a fixed size.
type Short = [u8; 16];

/// A context directory streamed from a remote client.
pub struct Listed {
    /// An identifier that is stable across builds: the client's host and path.
    pub name: String,
    /// The directory listing, in batches.
    pub files: mpsc::Receiver<Vec<ListedFile>>,
    /// An archive of the files that the mirror lacks and of all entries that are not regular files.
    pub archive: Box<dyn AsyncRead + Send + Unpin>,
}

/// The node's cached copy of a remote context.
struct Mirror {
    held: Held,
    store: Arc<Inner>,
    /// The mirrored files that contain a build secret.
    secrets: Vec<PathBuf>,
}

impl Drop for Mirror {
    fn drop(&mut self) {
        let root = self.held.path.join(FILES);
        let is_harmless = self.secrets.len() < MOST_SECRETS
            && self.secrets.iter().all(|path| fs::remove_file(root.join(path)).is_ok());
        // A partial mirror is useless and may be the reason the disk is full.
        if !is_harmless || !self.held.path.join(VERSIONS).exists() {
            let _ = self.store.content.janitor().discard(&root);
        }
    }
}

#[derive(Default)]
struct List {
    by_path: HashMap<Short, Item>,
    length: usize,
}

struct Item {
    number: usize,
    is_folder: bool,
    /// The file's version, or `None` if changes cannot be detected reliably.
    version: Option<Short>,
}

fn short(bytes: &[u8]) -> Short {
    Sha256::digest(bytes)[..size_of::<Short>()].try_into().expect("slice has the length of the array")
}

impl List {
    fn add(&mut self, file: &ListedFile) {
        if self.length < MOST {
            let version = (!file.version.is_empty()).then(|| short(&file.version));
            let item = Item { number: self.length, is_folder: file.is_folder, version };
            self.by_path.insert(short(&file.path), item);
            self.length += 1;
        }
    }

    /// Removes entries that do not match the list from the mirror. Returns a bitmap of the listed
    /// entries that are up to date.
    fn compare(&self, copy: &Path) -> io::Result<Vec<u8>> {
        let versions = take_versions(copy)?;
        let root = copy.join(FILES);
        fs::create_dir_all(&root)?;
        let top = Folder::at(&root)?;
        let (mut walk, mut attributes) = (Walk::new(&top), Attributes::new());
        let mut kept = vec![0; self.length.div_ceil(8)];
        while let Some(entry) = walk.next()? {
            let path = short(entry.path.as_os_str().as_bytes());
            match (kind(&entry.found), self.by_path.get(&path)) {
                (FileType::Directory, Some(Item { is_folder: true, .. })) => {
                    // Clear the xattrs. The archive restores the current set.
                    let folder = entry.folder.plain(Path::new(&entry.name))?;
                    for name in attributes.of(&folder)?.keys() {
                        fremovexattr(&folder, OsStr::from_bytes(name))?;
                    }
                }
                (FileType::Directory, _) => {
                    walk.leave();
                    remove_tree(&by_folder(&entry))?;
                }
                (FileType::RegularFile, Some(Item { number, version: Some(version), .. }))
                    if versions.get(&path) == Some(version) =>
                {
                    kept[number / 8] |= 1 << (number % 8);
                }
                _ => fs::remove_file(by_folder(&entry))?,
            }
        }
        Ok(kept)
    }

    /// Saves the versions, marking the mirror as complete.
    fn keep_versions(&self, copy: &Path) -> io::Result<()> {
        let mut bytes = boot().into_bytes();
        for (path, item) in &self.by_path {
            bytes.extend(item.version.iter().flat_map(|version| path.iter().chain(version)));
        }
        fs::write(copy.join(VERSIONS), bytes)
    }
}

/// Returns a short /proc path for `entry`. Its full path within the mirror could exceed PATH_MAX.
fn by_folder(entry: &Entry) -> PathBuf {
    Path::new(&format!("/proc/self/fd/{}", entry.folder.as_fd().as_raw_fd())).join(&entry.name)
}

/// Finds up to [`MOST_SECRETS`] files under `top` whose contents equal a secret.
fn holding(top: &Folder, secrets: &[BuildSecret]) -> io::Result<Vec<PathBuf>> {
    let (mut walk, mut found) = (Walk::new(top), Vec::new());
    while !secrets.is_empty()
        && found.len() < MOST_SECRETS
        && let Some(entry) = walk.next()?
    {
        let size = usize::try_from(entry.found.st_size).unwrap_or(0);
        let may_be = size > 0 && secrets.iter().any(|secret| secret.data.len() == size);
        if may_be && kind(&entry.found) == FileType::RegularFile {
            let content = fs::read(by_folder(&entry))?;
            if secrets.iter().any(|secret| secret.data == content) {
                found.push(entry.path);
            }
        }
    }
    Ok(found)
}

/// Loads the mirror's versions by path hash, and deletes the version file because the mirror is
/// about to change.
fn take_versions(copy: &Path) -> io::Result<HashMap<Short, Short>> {
    let bytes = match fs::read(copy.join(VERSIONS)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(HashMap::new()),
        read => read?,
    };
    fs::remove_file(copy.join(VERSIONS))?;
    let boot = boot();
    let pairs = bytes.strip_prefix(boot.as_bytes()).filter(|_| !boot.is_empty());
    let (shorts, _) = pairs.unwrap_or_default().as_chunks();
    Ok(shorts.chunks_exact(2).map(|pair| (pair[0], pair[1])).collect())
}

/// Updates the mirror and holds it exclusively until the build ends. `context` is the context's
/// name in the build.
pub(in crate::build) async fn open(
    store: &Arc<Inner>,
    context: &str,
    mut listed: Listed,
    secrets: &[BuildSecret],
    report: &Report,
) -> io::Result<Opened> {
    let mut list = List::default();
    while let Some(files) = listed.files.recv().await {
        files.iter().for_each(|file| list.add(file));
    }
    let held = store.hold_context(&listed.name).await.map_err(io::Error::other)?;
    let copy = Mirror { held, store: Arc::clone(store), secrets: Vec::new() };
    // Move the mirror into the blocking tasks, because they may outlive a cancelled build.
    let compare =
        store.spawn(move |_| list.compare(&copy.held.path).map(|kept| (list, copy, kept)));
    let (list, mut copy, bits) = compare.await.map_err(io::Error::other)??;
    report.kept(KeptFiles { context: context.to_owned(), bits }).await;
    let secrets = secrets.to_vec();
    receive(store, listed.archive, move |store, archive, stop| {
        let root = copy.held.path.join(FILES);
        extract_to(store, archive, &root, stop)?;
        let top = Folder::at(&root)?;
        copy.secrets = holding(&top, &secrets)?;
        list.keep_versions(&copy.held.path)?;
        Ok(Opened::of(top, Some(Arc::new(copy))))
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
                is_folder: path.ends_with('/'),
            });
        }
        list
    }

    #[test]
    fn mirror_keeps_only_files_with_matching_versions() {
        let copy = tempfile::tempdir().unwrap();
        let (copy, root) = (copy.path(), copy.path().join(FILES));
        for path in ["a/same", "a/changed", "a/recent", "gone/file", "now-a-file/file"] {
            fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
            fs::write(root.join(path), "").unwrap();
        }
        std::os::unix::fs::symlink("a", root.join("link")).unwrap();
        let before = [("a/same", "1"), ("a/changed", "1"), ("a/recent", ""), ("a/lost", "1")];
        list(&before).keep_versions(copy).unwrap();
        let now = list(&[
            ("a/", ""),
            ("a/same", "1"),
            ("a/changed", "2"),
            ("a/recent", ""),
            ("a/lost", "1"),
            ("now-a-file", "1"),
            ("link/", ""),
        ]);
        assert_eq!(now.compare(copy).unwrap(), [0b10]);
        let names = |folder: &Path| fs::read_dir(folder).unwrap().count();
        assert_eq!((names(&root), names(&root.join("a"))), (1, 1));
        // No archive arrived, so no version is known any more.
        assert_eq!(now.compare(copy).unwrap(), [0]);
    }
}
