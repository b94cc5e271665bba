//! Creates an image from a container snapshot and its parent layers (`docker commit`).

use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use flate2::write::GzEncoder;
use serde_json::{Map, Value};
use shoal_proto::spec::platform::Platform;
use tokio::sync::mpsc;

use crate::archive::import::import_layer;
use crate::concurrency::cancel::CancelToken;
use crate::error::ImageError;
use crate::layer::{Feed, PackError, PackLimit, Unpacked, pack_untrusted};
use crate::oci::image::Image;
use crate::oci::manifest::ManifestError;
use crate::oci::owners::Owners;
use crate::oci::reference::Reference;
use crate::store::assemble::{self, Documents, LayerHistory};
use crate::store::ingest::IngestError;
use crate::store::{ImageStore, Inner, Lease};

const BUFFER_SIZE: usize = 256 << 10;
const CHANNEL_CAPACITY: usize = 8;

/// Options for committing a snapshot.
#[derive(Debug, Clone, Default)]
pub struct CommitOptions {
    /// The base image config as JSON. If empty, a blank config for the host platform is used.
    pub config: String,
    /// The name and tag of the new image, or `None` to leave it untagged.
    pub reference: Option<Reference>,
    /// Dockerfile instructions to apply to the config, such as `ENV A=b`.
    pub changes: Vec<String>,
    /// The image author.
    pub author: String,
    /// The commit message.
    pub comment: String,
    /// The command that created the layer, for the image history.
    pub created_by: String,
    /// Container-specific paths to omit from the layer, without a leading slash.
    pub excluded: Vec<String>,
}

impl ImageStore {
    /// Creates an image from a snapshot, which is kept and should not be written to during the
    /// commit. Dropping the future cancels the commit.
    ///
    /// # Errors
    ///
    /// Fails if the snapshot does not exist, an option is invalid, a file cannot be stored in a
    /// layer, the disk is full, or a file's apparent size exceeds the disk.
    pub async fn commit(
        &self,
        snapshot: &str,
        options: CommitOptions,
    ) -> Result<Image, ImageError> {
        let id = snapshot.to_owned();
        // Dropping the future does not stop the blocking thread, so the thread polls this handle.
        let caller_alive = Arc::new(());
        let caller_handle = Arc::downgrade(&caller_alive);
        let should_continue = move || caller_handle.strong_count() > 0;

        let committed = self.blocking(snapshot, move |store| {
            if let Some(named) = options.reference.as_ref().filter(|name| name.digest().is_some()) {
                return Err(ImageError::TagRequired(named.clone()));
            }
            let mut config = options.base_config()?;
            options.apply_changes(&mut config)?;

            let snapshot = store.content.snapshot(&id);
            let (snapshot, parents) = snapshot.ok_or_else(|| ImageError::NoSnapshot(id.clone()))?;
            let _parents = Lease::new(store, parents.layers.clone());
            let excluded: Vec<&str> = options.excluded.iter().map(String::as_str).collect();
            let (layer, _lease) = pack_layer(store, &snapshot.upper, &excluded, should_continue)?;
            // If the snapshot was removed during packing, the layer may be incomplete.
            if store.content.snapshot(&id).is_none() {
                return Err(ImageError::NoSnapshot(id));
            }

            let layers = [parents.layers, vec![layer.diff_id]].concat();
            let step = LayerHistory {
                created_by: &options.created_by,
                author: &options.author,
                comment: &options.comment,
            };
            let documents = Documents {
                config: assemble::finalize_config(config, &layers, &step),
                manifests: Vec::new(),
                platform: Platform::host(),
            };

            let names: Vec<Reference> = options.reference.into_iter().collect();
            let image = store.register_image(documents, &names, Owners::private(&names), None)?;
            store.keep_for_tags(&image, &names)?;
            tracing::info!(snapshot = id, id = %image, "snapshot committed");
            store.image(&image)?.ok_or_else(|| ImageError::NotFound(image.to_string()))
        });

        let committed = committed.await;
        drop(caller_alive);
        committed
    }
}

impl CommitOptions {
    fn base_config(&self) -> Result<Map<String, Value>, ImageError> {
        if self.config.is_empty() {
            return Ok(assemble::base_config(&Platform::host()));
        }
        serde_json::from_str(&self.config).map_err(|error| ImageError::Manifest {
            image: "used as the base".to_owned(),
            what: "configuration",
            source: ManifestError::Json(error.to_string()),
        })
    }

    fn apply_changes(&self, config: &mut Map<String, Value>) -> Result<(), ImageError> {
        let mut run = match config.remove("config") {
            Some(Value::Object(run)) => run,
            _ => Map::new(),
        };
        shoal_dockerfile::apply_changes(&mut run, &self.changes)?;
        config.insert("config".to_owned(), run.into());
        Ok(())
    }
}

/// Packs an overlayfs upper directory into a layer and returns it with a lease.
fn pack_layer(
    store: &Arc<Inner>,
    upper: &Path,
    excluded: &[&str],
    should_continue: impl Fn() -> bool + Send,
) -> Result<(Unpacked, Lease), ImageError> {
    let (feed, source) = mpsc::channel(CHANNEL_CAPACITY);
    let (packed, received) = std::thread::scope(|scope| {
        let packing = scope.spawn(|| compress(upper, excluded, feed, should_continue));
        let received = import_layer(store, source, CancelToken::default());
        (packing.join(), received)
    });
    match (packed, received) {
        (Ok(Ok(())), Ok(layer)) => Ok(layer),
        // Prefer the receiver's error, such as a full disk, over the resulting broken pipe.
        (_, Err(IngestError::Other(error))) => Err(error),
        (Ok(Err(error)), _) => Err(error.into()),
        (_, Err(IngestError::Content(source))) => Err(ImageError::Commit { source }),
        (Err(_), _) => Err(ImageError::Interrupted(upper.display().to_string())),
    }
}

fn compress(
    upper: &Path,
    excluded: &[&str],
    feed: mpsc::Sender<Feed>,
    should_continue: impl Fn() -> bool,
) -> Result<(), PackError> {
    let limit = PackLimit::new(upper, should_continue).map_err(PackError::at(Path::new("/")))?;
    let chunks = BufWriter::with_capacity(BUFFER_SIZE, FeedWriter(feed));
    let output = limit.wrap(GzEncoder::new(chunks, flate2::Compression::default()));
    let packed = pack_untrusted(upper, excluded, output, |found| limit.check_file(found))?;
    let done = packed
        .into_inner()
        .finish()
        .and_then(|chunks| chunks.into_inner().map_err(|e| e.into_error()));
    // On failure, the receiver has the more useful error.
    if let Ok(FeedWriter(feed)) = done {
        let _ = feed.blocking_send(Feed::End);
    }
    Ok(())
}

/// A blocking writer that sends its data to a feed channel.
struct FeedWriter(mpsc::Sender<Feed>);

impl Write for FeedWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Feed::Data(Bytes::copy_from_slice(bytes)));
        sent.map(|()| bytes.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
