//! Lists and reads the files of a volume while containers may change them. The kernel confines every
//! lookup to the volume, and only directories and regular files are ever opened.

use std::collections::BinaryHeap;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

use prost::Message;
use rustix::fs::{Dir, FileType, OFlags, ResolveFlags, fstat};
use rustix::io::Errno;
use shoal_files::{SafeDir, kind};
use shoal_proto::Timestamp;
use shoal_proto::v1::{
    ListVolumeDirectoryRequest, ListVolumeDirectoryResponse, ReadVolumeFileRequest, VolumeEntry,
    VolumeEntryKind,
};
use tokio::sync::Semaphore;

use super::chunks::{self, Chunks};
use super::{StepError, VolumeSteps};

const DEFAULT_PAGE_SIZE: usize = 500;
const MAX_PAGE_SIZE: usize = 50_000;
/// Keeps a page below gRPC's default limit of 4 MiB for a message.
const MAX_PAGE_BYTES: usize = 3 << 20;
/// The last second of the year 9999, where the range of a protobuf timestamp ends.
const MAX_SECONDS: i64 = 253_402_300_799;
const CONFINED: ResolveFlags = ResolveFlags::BENEATH.union(ResolveFlags::NO_MAGICLINKS);

/// Limits the threads that scan directories, which can have millions of entries.
static SCANS: Semaphore = Semaphore::const_new(8);

impl VolumeSteps {
    /// Returns one page of a directory.
    ///
    /// # Errors
    ///
    /// Fails if the volume cannot be exported, or the path is not a directory within it.
    pub(crate) async fn list_directory(
        &self,
        request: ListVolumeDirectoryRequest,
    ) -> Result<ListVolumeDirectoryResponse, StepError> {
        let ListVolumeDirectoryRequest { name, copy_id, path, after, page_size } = request;
        let page_size = match page_size as usize {
            0 => DEFAULT_PAGE_SIZE,
            size => size.min(MAX_PAGE_SIZE),
        };
        let (root, guard) = self.open_copy(name, copy_id).await?;
        let permit = SCANS.acquire().await;
        shoal_spawn::blocking(move || {
            let _held = (guard, permit);
            list(&root, relative(&path), &after, page_size)
                .map_err(|cause| unreadable(&path, cause))
        })
        .await?
    }

    /// Streams a file. A client that stops reading occupies no thread.
    ///
    /// # Errors
    ///
    /// Fails if the volume cannot be exported, or the path is not a regular file within it.
    pub(crate) async fn read_file(
        &self,
        request: ReadVolumeFileRequest,
    ) -> Result<Chunks, StepError> {
        let ReadVolumeFileRequest { name, copy_id, path } = request;
        let (root, guard) = self.open_copy(name, copy_id).await?;
        let (file, size) = shoal_spawn::blocking(move || {
            open(&root, relative(&path)).map_err(|cause| unreadable(&path, cause))
        })
        .await??;
        let data = chunks::of_file(file, size);
        Ok(match guard {
            Some(guard) => chunks::until_revoked(data, guard),
            None => data,
        })
    }
}

fn relative(path: &[u8]) -> &Path {
    let path = Path::new(OsStr::from_bytes(path));
    path.strip_prefix("/").unwrap_or(path)
}

fn unreadable(path: &[u8], cause: io::Error) -> StepError {
    let cause = match Errno::from_io_error(&cause) {
        Some(Errno::XDEV) => io::Error::other("the path or a symlink in it leaves the volume"),
        _ => cause,
    };
    StepError::Unreadable { path: String::from_utf8_lossy(path).chars().take(256).collect(), cause }
}

/// Opens a regular file, and returns it with its size.
fn open(root: &Path, path: &Path) -> io::Result<(File, u64)> {
    let file = SafeDir::from_path(root)?.resolve_file_checked(path, CONFINED)?;
    let file = file.ok_or_else(|| io::Error::other("it is not a regular file"))?;
    let size = file.metadata()?.len();
    Ok((file, size))
}

/// Returns the page of a directory that follows the name `after`. Keeps only one page of names in
/// memory.
fn list(
    root: &Path,
    path: &Path,
    after: &[u8],
    page_size: usize,
) -> io::Result<ListVolumeDirectoryResponse> {
    let root = SafeDir::from_path(root)?;
    let dir = SafeDir::from(root.resolve(path, OFlags::RDONLY | OFlags::DIRECTORY, CONFINED)?);
    // One more name shows that another page follows.
    let names = first_names(&dir, after, page_size + 1)?;

    let mut page = ListVolumeDirectoryResponse::default();
    let mut bytes = 0;
    for (index, name) in names.iter().enumerate() {
        if index == page_size || bytes >= MAX_PAGE_BYTES {
            page.next.clone_from(&names[index - 1]);
            break;
        }
        let entry = match describe(&root, (&dir, path), OsStr::from_bytes(name)) {
            // The entry was deleted after the scan.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            entry => entry?,
        };
        bytes += entry.encoded_len();
        page.entries.push(entry);
    }
    Ok(page)
}

/// Returns the first `count` names in `dir` that sort after `after`, in order.
fn first_names(dir: &SafeDir, after: &[u8], count: usize) -> io::Result<Vec<Vec<u8>>> {
    let mut names = BinaryHeap::<Vec<u8>>::new();
    for entry in Dir::read_from(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_bytes();
        let is_on_later_page =
            names.len() == count && names.peek().is_some_and(|last| name > last.as_slice());
        if name <= after || is_on_later_page || matches!(name, b"." | b"..") {
            continue;
        }

        names.push(name.to_vec());
        if names.len() > count {
            names.pop();
        }
    }
    Ok(names.into_sorted_vec())
}

/// Describes the entry `name` of `dir`, which is at `path` below `root`.
fn describe(
    root: &SafeDir,
    (dir, path): (&SafeDir, &Path),
    name: &OsStr,
) -> io::Result<VolumeEntry> {
    let mut stat = dir.lstat(name)?;
    let mut link_target = Vec::new();
    if kind(&stat) == FileType::Symlink {
        // The symlink may have been replaced in the meantime.
        link_target = dir.read_link(name).unwrap_or_default().into_os_string().into_vec();
        if let Ok(target) = root.resolve(&path.join(name), OFlags::PATH, CONFINED) {
            stat = fstat(target)?;
        }
    }
    let (kind, size) = match kind(&stat) {
        FileType::RegularFile => (VolumeEntryKind::File, stat.st_size.unsigned_abs()),
        FileType::Directory => (VolumeEntryKind::Directory, 0),
        _ => (VolumeEntryKind::Unreadable, 0),
    };
    let seconds = stat.st_mtime;
    Ok(VolumeEntry {
        name: name.as_bytes().to_vec(),
        kind: kind.into(),
        size,
        mode: stat.st_mode & 0o7777,
        uid: stat.st_uid,
        gid: stat.st_gid,
        modified_at: (0..=MAX_SECONDS)
            .contains(&seconds)
            .then_some(Timestamp { seconds, nanos: 0 }),
        link_target,
    })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use rustix::fs::{CWD, Mode, mknodat};

    use super::*;

    #[test]
    fn reads_only_regular_files_within_the_volume() {
        let host = tempfile::tempdir().unwrap();
        let (root, secret) = (host.path().join("volume"), host.path().join("secret"));
        fs::create_dir_all(root.join("dir")).unwrap();
        fs::write(&secret, "secret").unwrap();
        fs::write(root.join("file"), "data").unwrap();
        symlink(&secret, root.join("dir/absolute")).unwrap();
        for (name, target) in [("inside", "../file"), ("loop", "loop"), ("up", "../..")] {
            symlink(target, root.join("dir").join(name)).unwrap();
        }
        mknodat(CWD, root.join("dir/fifo"), FileType::Fifo, Mode::RUSR, 0).unwrap();
        assert_eq!(open(&root, relative(b"/dir/inside")).unwrap().1, 4);
        for path in ["..", "../secret", "dir/absolute", "dir/up", "dir/up/secret", "dir/fifo"] {
            let path = Path::new(path);
            assert!(open(&root, path).is_err() && list(&root, path, b"", 9).is_err(), "{path:?}");
        }
        let entries = list(&root, Path::new("dir"), b"", 9).unwrap().entries;
        assert_eq!(entries.len(), 5);
        for entry in entries {
            assert_eq!(entry.kind() == VolumeEntryKind::Unreadable, entry.name != b"inside");
        }
    }

    #[test]
    fn pages_cover_a_large_directory_within_their_limits() {
        let root = tempfile::tempdir().unwrap();
        let names: Vec<_> = (0..1000).map(|number| format!("{number:03}").into_bytes()).collect();
        for name in &names {
            symlink("x".repeat(4000), root.path().join(OsStr::from_bytes(name))).unwrap();
        }

        // The last size ends a page by its bytes.
        for (page_size, expected_pages) in [(333, 4), (500, 2), (MAX_PAGE_SIZE, 2)] {
            let mut pages = vec![list(root.path(), relative(b"/"), b"", page_size).unwrap()];
            while let Some(last) = pages.last().filter(|page| !page.next.is_empty()) {
                pages.push(list(root.path(), relative(b""), &last.next, page_size).unwrap());
            }
            let listed = pages.iter().flat_map(|page| &page.entries).map(|entry| &entry.name);
            assert!(listed.eq(&names), "{page_size}");
            assert_eq!(pages.len(), expected_pages, "{page_size}");
        }
    }
}
