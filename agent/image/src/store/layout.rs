//! The directory layout of the image store.

use std::fs;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use crate::error::ImageError;
use crate::oci::digest::Digest;

/// The paths of one store.
#[derive(Debug, Clone)]
pub(crate) struct Layout {
    root: PathBuf,
}

impl Layout {
    pub(crate) fn new(root: &Path) -> Self {
        Self { root: root.to_owned() }
    }

    /// Creates any missing directories with mode 0700, because layers contain setuid files.
    pub(crate) fn create(&self) -> Result<(), ImageError> {
        let dirs = [
            self.root.clone(),
            self.root.join("blobs/sha256"),
            self.root.join("blobs/sha512"),
            self.root.join("registry/sha256"),
            self.root.join("registry/sha512"),
            self.layers(),
            self.snapshots(),
            self.build(),
            self.git_workdirs(),
            self.tmp(),
            self.trash(),
        ];
        for dir in dirs {
            let mut builder = fs::DirBuilder::new();
            builder.recursive(true).mode(0o700);
            builder.create(&dir).map_err(|e| ImageError::io("create", &dir, e))?;
        }
        let empty = self.empty();
        fs::DirBuilder::new()
            .recursive(true)
            .create(&empty)
            .and_then(|()| fs::set_permissions(&empty, fs::Permissions::from_mode(0o755)))
            .map_err(|error| ImageError::io("create", &empty, error))
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    pub(crate) fn index(&self) -> PathBuf {
        self.root.join("index.json")
    }

    /// Returns the path of the unsynced index.
    pub(crate) fn recent(&self) -> PathBuf {
        self.root.join("recent.json")
    }

    pub(crate) fn blobs(&self) -> PathBuf {
        self.root.join("blobs")
    }

    pub(crate) fn blob(&self, digest: &Digest) -> PathBuf {
        self.root.join("blobs").join(digest.algorithm().name()).join(digest.hex())
    }

    /// Returns the built-in registry's blob directories, one per digest algorithm.
    pub(crate) fn registry_dirs(&self) -> [PathBuf; 2] {
        ["sha256", "sha512"].map(|algorithm| self.root.join("registry").join(algorithm))
    }

    pub(crate) fn registry_blob(&self, digest: &Digest) -> PathBuf {
        self.root.join("registry").join(digest.algorithm().name()).join(digest.hex())
    }

    pub(crate) fn layers(&self) -> PathBuf {
        self.root.join("layers")
    }

    pub(crate) fn layer(&self, number: u64) -> PathBuf {
        self.layers().join(format!("{number:x}"))
    }

    pub(crate) fn layer_files(&self, number: u64) -> PathBuf {
        self.layer(number).join("fs")
    }

    pub(crate) fn snapshots(&self) -> PathBuf {
        self.root.join("snapshots")
    }

    pub(crate) fn snapshot(&self, id: &str) -> PathBuf {
        self.snapshots().join(id)
    }

    /// Returns the build cache directory.
    pub(crate) fn build(&self) -> PathBuf {
        self.root.join("build")
    }

    /// Returns the parent of Git's working directories.
    pub(crate) fn git_workdirs(&self) -> PathBuf {
        self.root.join("workshops")
    }

    pub(crate) fn tmp(&self) -> PathBuf {
        self.root.join("tmp")
    }

    pub(crate) fn trash(&self) -> PathBuf {
        self.root.join("trash")
    }

    pub(crate) fn empty(&self) -> PathBuf {
        self.root.join("empty")
    }
}

/// Returns the sorted names in a directory. Skips non-UTF-8 names, which the store never creates.
pub(crate) fn names(dir: &Path) -> Result<Vec<String>, ImageError> {
    let failed = |error| ImageError::io("read", dir, error);
    let mut names = Vec::new();
    for entry in fs::read_dir(dir).map_err(failed)? {
        if let Ok(name) = entry.map_err(failed)?.file_name().into_string() {
            names.push(name);
        }
    }
    names.sort();
    Ok(names)
}
