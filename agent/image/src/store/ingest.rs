//! Ingests a layer into the store from any byte stream.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tokio::sync::mpsc;

use crate::error::{ImageError, is_full};
use crate::layer::{Expected, Feed, LayerError, Unpacked, unpack};
use crate::store::{Content, Staging};

const CHUNK_SIZE: usize = 256 << 10;
const CHANNEL_CAPACITY: usize = 8;

/// An ingest failure, separating invalid layer contents from other errors.
#[derive(Debug, Clone)]
pub(crate) enum IngestError {
    Content(LayerError),
    Other(ImageError),
}

impl From<ImageError> for IngestError {
    fn from(error: ImageError) -> Self {
        Self::Other(error)
    }
}

/// An unpacked and verified layer that is still in staging. It is removed if dropped.
pub(crate) struct StagedLayer {
    pub(crate) layer: Unpacked,
    files: Staging,
    blob: Staging,
}

/// Unpacks a stream into staging directories. Blocks until the stream ends.
pub(crate) fn receive(
    content: &Content,
    source: mpsc::Receiver<Feed>,
    expected: Expected,
) -> Result<StagedLayer, IngestError> {
    let files = content.staging()?;
    let blob = content.staging()?;
    let root = files.path().join("fs");
    let file = blob.path().join("blob");
    // Set the mode regardless of the umask, because the archive may have no entry for its root.
    DirBuilder::new()
        .create(&root)
        .and_then(|()| fs::set_permissions(&root, fs::Permissions::from_mode(0o755)))
        .map_err(|error| ImageError::io("create", &root, error))?;

    let compressed = File::options().read(true).write(true).create_new(true).open(&file);
    let compressed = compressed.map_err(|error| ImageError::io("create", &file, error))?;
    if let Some((blob, _)) = &expected.blob {
        content.inflight().set_file(blob, &compressed);
    }

    let layer = unpack(source, compressed, &root, expected).map_err(|error| {
        match error.local_io_error().is_some_and(is_full) {
            true => ImageError::DiskFull { path: content.layout().root().to_owned() }.into(),
            false => IngestError::Content(error),
        }
    })?;
    Ok(StagedLayer { layer, files, blob })
}

/// Unpacks a layer file into staging directories.
pub(crate) fn receive_file(
    content: &Content,
    file: &Path,
    expected: Expected,
) -> Result<StagedLayer, IngestError> {
    let received = feed_file(file, |source| receive(content, source, expected));
    received.map_err(|error| ImageError::io("read", file, error))?
}

/// Streams a file to `consume`, reading ahead on another thread.
pub(super) fn feed_file<T>(
    file: &Path,
    consume: impl FnOnce(mpsc::Receiver<Feed>) -> T,
) -> io::Result<T> {
    let data = File::open(file)?;
    let (feed, source) = mpsc::channel(CHANNEL_CAPACITY);
    std::thread::scope(|scope| {
        let reading = scope.spawn(move || pump(data, &feed));
        let consumed = consume(source);
        reading.join().unwrap_or(Ok(())).map(|()| consumed)
    })
}

/// Streams `data` into `feed` from a blocking thread. A closed receiver is not an error, because it
/// reports its own.
pub(crate) fn pump(mut data: impl Read, feed: &mpsc::Sender<Feed>) -> io::Result<()> {
    loop {
        let mut chunk = Vec::with_capacity(CHUNK_SIZE);
        let last = data.by_ref().take(CHUNK_SIZE as u64).read_to_end(&mut chunk)? == 0;
        let message = if last { Feed::End } else { Feed::Data(chunk.into()) };
        if feed.blocking_send(message).is_err() || last {
            return Ok(());
        }
    }
}

impl StagedLayer {
    /// Returns the staged root directory, valid until the layer is committed or dropped.
    pub(crate) fn root(&self) -> PathBuf {
        self.files.path().join("fs")
    }

    /// Moves the layer and its compressed blob into the store. The caller must hold a lease on
    /// both.
    pub(crate) fn commit(self, content: &Content) -> Result<Unpacked, ImageError> {
        let Self { layer, files, blob } = self;
        let archive = blob.path().join("blob");
        if content.is_damaged(&layer.diff_id) {
            let replaced = content.replace_layer(&layer, files.path(), &archive);
            let root = content.layout().root();
            replaced.map_err(|error| ImageError::io("replace a damaged layer in", root, error))?;
        } else {
            content.commit_blob(&layer.blob, &archive)?;
            content.commit_layer(&layer, &files)?;
        }
        Ok(layer)
    }
}
