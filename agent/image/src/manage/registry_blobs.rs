//! Blobs of the cluster's registry that are on this node: of any kind, as they were pushed.
//!
//! They lie beside the images. Where an image and the registry have the same blob, both names are of one file, so
//! that it takes its room once.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::error::ImageError;
use crate::layer::Room;
use crate::oci::digest::{Algorithm, Digest, Hasher};
use crate::store::{ImageStore, Inner, Staging, names, use_now};

const PIECE: usize = 256 << 10;

/// The blobs. Clones share them.
#[derive(Clone)]
pub struct Shelf {
    store: Arc<Inner>,
}

/// A blob on its way in. Nobody sees it; dropped, it goes, and what the process has left when it is killed goes at
/// its next start.
pub struct Incoming {
    store: Arc<Inner>,
    staging: Staging,
    file: File,
    hasher: Hasher,
    size: u64,
    room: Room,
}

impl ImageStore {
    /// What the cluster's registry has on this node.
    #[must_use]
    pub fn shelf(&self) -> Shelf {
        Shelf { store: Arc::clone(&self.inner) }
    }
}

impl Shelf {
    /// Opens a blob, and tells its size; none when it is not here.
    ///
    /// # Errors
    ///
    /// When it can't be read.
    pub async fn open(&self, digest: &Digest) -> Result<Option<(File, u64)>, ImageError> {
        self.at(digest, |_, path| {
            let file = File::open(path)?;
            let size = file.metadata()?.len();
            Ok((file, size))
        })
        .await
    }

    /// The size of a blob that somebody is about to need, which keeps it from [`Self::sweep`] for a while; none when
    /// it is not here.
    ///
    /// # Errors
    ///
    /// When it can't be looked at.
    pub async fn want(&self, digest: &Digest) -> Result<Option<u64>, ImageError> {
        self.at(digest, |_, path| {
            let size = fs::metadata(path)?.len();
            use_now(path)?;
            Ok(size)
        })
        .await
    }

    /// Takes a blob in that an image of this node has; none when no image does. For those alone who may have any image.
    ///
    /// # Errors
    ///
    /// When it can't be taken in.
    pub async fn adopt(&self, digest: &Digest) -> Result<Option<u64>, ImageError> {
        let wanted = digest.clone();
        self.at(digest, move |store, path| {
            let own = store.content.layout().blob(&wanted);
            // As in `keep`: an image is there before the disk has it.
            File::open(&own)?.sync_data()?;
            match fs::hard_link(own, path) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
                _ => use_now(path)?,
            }
            Ok(fs::metadata(path)?.len())
        })
        .await
    }

    /// Removes a blob from this node, if it is here.
    ///
    /// # Errors
    ///
    /// When its file can't be moved away.
    pub async fn remove(&self, digest: &Digest) -> Result<(), ImageError> {
        let path = self.store.content.layout().shelved(digest);
        let remove = move |store: &Arc<Inner>| store.content.janitor().discard(&path);
        self.store.blocking(digest.as_str(), remove).await
    }

    async fn at<T: Send + 'static>(
        &self,
        digest: &Digest,
        work: impl FnOnce(&Inner, &Path) -> io::Result<T> + Send + 'static,
    ) -> Result<Option<T>, ImageError> {
        let path = self.store.content.layout().shelved(digest);
        let work = move |store: &Arc<Inner>| match work(store, &path) {
            Ok(found) => Ok(Some(found)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(ImageError::io("read", &path, error)),
        };
        self.store.blocking(digest.as_str(), work).await
    }

    /// Begins a blob.
    ///
    /// # Errors
    ///
    /// When there is no place for it.
    pub async fn receive(&self) -> Result<Incoming, ImageError> {
        let begin = |store: &Arc<Inner>| {
            let staging = store.content.staging()?;
            let path = staging.path().join("blob");
            let file = File::options().read(true).write(true).create_new(true).open(&path);
            let file = file.map_err(|error| ImageError::io("create", &path, error))?;
            let (hasher, room) = (Hasher::for_digest(None), Room::new());
            Ok(Incoming { store: Arc::clone(store), staging, file, hasher, size: 0, room })
        };
        self.store.blocking("of the registry", begin).await
    }

    /// Removes the blobs that are not needed and that nobody has wanted for so long. Returns how many.
    ///
    /// # Errors
    ///
    /// When the folder can't be read.
    pub async fn sweep(
        &self,
        needed: BTreeSet<Digest>,
        idle: Duration,
    ) -> Result<usize, ImageError> {
        let sweep = move |store: &Arc<Inner>| {
            let mut gone = 0;
            for folder in store.content.layout().shelf() {
                let algorithm = folder.file_name().unwrap_or_default().to_string_lossy();
                for name in names(&folder)? {
                    let path = folder.join(&name);
                    let digest = format!("{algorithm}:{name}").parse::<Digest>();
                    let used = fs::metadata(&path).and_then(|found| found.modified()).ok();
                    let age = used.and_then(|used| used.elapsed().ok()).unwrap_or_default();
                    if age >= idle && !digest.is_ok_and(|digest| needed.contains(&digest)) {
                        store.content.janitor().discard(&path)?;
                        gone += 1;
                    }
                }
            }
            Ok(gone)
        };
        self.store.blocking("of the registry", sweep).await
    }
}

impl Incoming {
    /// Bytes that have come.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Takes more of it. After an error it is gone.
    ///
    /// # Errors
    ///
    /// When the disk has no room for it.
    pub async fn write(mut self, bytes: Bytes) -> Result<Self, ImageError> {
        let store = Arc::clone(&self.store);
        let write = move |store: &Arc<Inner>| {
            let written = self
                .room
                .take(&self.file, bytes.len() as u64)
                .and_then(|()| self.file.write_all(&bytes));
            written.map_err(|error| {
                ImageError::io("write to", store.content.layout().root(), error)
            })?;
            self.hasher.update(&bytes);
            self.size += bytes.len() as u64;
            Ok(self)
        };
        store.blocking("of the registry", write).await
    }

    /// Keeps it, if it is what the digest says; else it is gone. Tells whether it is.
    ///
    /// # Errors
    ///
    /// When it can't be written to the disk.
    pub async fn keep(self, digest: &Digest) -> Result<bool, ImageError> {
        let (store, digest) = (Arc::clone(&self.store), digest.clone());
        let keep = move |store: &Arc<Inner>| {
            let path = store.content.layout().shelved(&digest);
            let failed = |error| ImageError::io("create", &path, error);
            let got = match digest.algorithm() == Algorithm::Sha256 {
                true => self.hasher.finish(),
                false => again(&self.file, &digest).map_err(failed)?,
            };
            if got != digest {
                return Ok(false);
            }
            // A manifest that names it is on the managers' disks before anybody sees it: so is this.
            self.file.sync_data().map_err(failed)?;
            fs::rename(self.staging.path().join("blob"), &path).map_err(failed)?;
            Ok(true)
        };
        store.blocking("of the registry", keep).await
    }
}

/// The digest of a whole file, made in the way of another.
fn again(mut file: &File, like: &Digest) -> io::Result<Digest> {
    file.rewind()?;
    let (mut hasher, mut piece) = (Hasher::for_digest(Some(like)), vec![0; PIECE]);
    loop {
        match file.read(&mut piece)? {
            0 => return Ok(hasher.finish()),
            length => hasher.update(&piece[..length]),
        }
    }
}
