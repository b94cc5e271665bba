//! Reads project files from the layers of an image, whose format [`file_image`] defines. A deployer may
//! have crafted the layers, so symlinks are never followed and special files are never opened.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, linkat};
use shoal_files::platform::fd_path;
use shoal_files::{SafeDir, remove_tree, split};
use shoal_proto::v1::{VolumeFile, VolumeFiles};
use shoal_proto::volume::file_image::{self, CHANGES_DIR, CONTENTS_DIR, FileHistory};

use super::disk;

/// The name of the copied file or directory within the directory of a copy.
const COPY_NAME: &str = "files";

/// An image with the versions of one project path.
pub(crate) struct FileImage {
    history: FileHistory,
    /// The layer of each version.
    layers: Vec<SafeDir>,
}

impl FileImage {
    /// Reads the lists of files in `layers`, which start with the topmost.
    pub(crate) fn open(layers: &[PathBuf]) -> io::Result<Self> {
        let mut image = Self { history: FileHistory::default(), layers: Vec::new() };
        for layer in layers.iter().rev() {
            let layer = SafeDir::from_path(layer)?;
            let changes = match open_in(&layer, CHANGES_DIR, &image.layers.len().to_string()) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                opened => opened?,
            };

            let mut encoded = Vec::new();
            changes.take(file_image::MAX_HISTORY_BYTES as u64).read_to_end(&mut encoded)?;
            image.history.add_version(&encoded)?;
            image.layers.push(layer);
        }

        if image.layers.is_empty() {
            return Err(invalid("it has no list of files"));
        }
        Ok(image)
    }

    /// Returns the files and symlinks of the latest version, without their contents.
    pub(crate) fn files(&self) -> VolumeFiles {
        VolumeFiles { files: self.history.files().filter(|file| !file.is_dir).cloned().collect() }
    }

    /// Opens the contents of a regular file from [`Self::files`].
    pub(super) fn open_content(&self, file: &VolumeFile) -> io::Result<File> {
        let is_digest = file.digest.bytes().all(|byte| byte.is_ascii_hexdigit());
        let version = self.history.version_with(&file.digest).filter(|_| is_digest);
        let layer = version.and_then(|version| self.layers.get(version));
        open_in(layer.ok_or_else(|| invalid("a file has no contents"))?, CONTENTS_DIR, &file.digest)
    }

    /// Returns the path to mount of the copy in `dir`.
    pub(crate) fn copy_path(dir: &Path) -> PathBuf {
        dir.join(COPY_NAME)
    }

    /// Replaces `dir` with a copy of the latest version, which must only be mounted read-only. Files
    /// that not everyone may read belong to the host's UID and GID `reader`.
    pub(crate) fn copy_to(&self, dir: &Path, reader: (u32, u32)) -> io::Result<()> {
        if dir.exists() {
            remove_tree(dir)?;
        }
        DirBuilder::new().recursive(true).mode(0o711).create(dir)?;
        // The directories of the copy inherit this mode.
        fs::set_permissions(dir, Permissions::from_mode(0o755))?;
        let root = SafeDir::from_path(dir)?;

        let is_single_file =
            self.history.files().any(|file| file.path.is_empty() && file.is_regular());
        if !is_single_file {
            disk::create_dirs(&root, Path::new(COPY_NAME))?;
        }

        for file in self.history.files() {
            let path = disk::join(COPY_NAME, &file.path)?;
            if file.is_dir {
                disk::create_dirs(&root, &path)?;
            } else if file.is_regular() {
                self.copy_file(file, &root, &path, reader)?;
            } else if path == Path::new(COPY_NAME) {
                // The mount would follow it on the host.
                return Err(invalid("the mounted path is a symlink"));
            } else {
                disk::write_symlink(&root, &path, &file.link)?;
            }
        }
        Ok(())
    }

    /// Creates a hard link to the layer's file if that has the right mode, or else copies it.
    fn copy_file(
        &self,
        file: &VolumeFile,
        root: &SafeDir,
        path: &Path,
        reader: (u32, u32),
    ) -> io::Result<()> {
        let (parent, name) = split(path);
        let dir = disk::create_dirs(root, parent)?;
        let mut content = self.open_content(file)?;
        let mode = file.mode & 0o777;
        let is_public = mode & 0o004 != 0;

        let may_link = is_public && content.metadata()?.mode() & 0o7777 == mode;
        if may_link && linkat(CWD, fd_path(&content)?, &dir, name, AtFlags::SYMLINK_FOLLOW).is_ok()
        {
            return Ok(());
        }

        let mut copy = dir.create(name)?;
        io::copy(&mut content, &mut copy)?;
        if !is_public {
            fchown(&copy, Some(reader.0), Some(reader.1))?;
        }
        copy.set_permissions(Permissions::from_mode(mode))
    }
}

fn open_in(layer: &SafeDir, dir: &str, name: &str) -> io::Result<File> {
    let file = layer.open_dir_nofollow(Path::new(dir))?.open_file_checked(OsStr::new(name))?;
    file.ok_or_else(|| invalid("it has a special file"))
}

fn invalid(reason: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, reason)
}
