//! Commits: an image of a snapshot's layers and of what was written on top of them.

use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use flate2::write::GzEncoder;
use serde_json::{Map, Value};
use shoal_proto::spec::platform::Platform;
use tokio::sync::mpsc;

use crate::archive::import::import_layer;
use crate::error::ImageError;
use crate::layer::{Bound, Feed, PackError, Unpacked, pack_as};
use crate::oci::image::Image;
use crate::oci::manifest::ManifestError;
use crate::oci::reference::Reference;
use crate::store::assemble::{self, Documents, Step};
use crate::store::ingest::IntakeError;
use crate::store::{ImageStore, Inner, Lease};
use crate::task::cancel::Stop;

const PIECE: usize = 256 << 10;
const PIECES: usize = 8;

/// What to make of a snapshot.
#[derive(Debug, Clone, Default)]
pub struct CommitOptions {
    /// The configuration to go on from, as images have it; empty: one for this host with nothing set.
    pub config: String,
    /// The name and tag that the image gets; none: it has its id alone.
    pub reference: Option<Reference>,
    /// Instructions of a Dockerfile that change how it is run, such as `ENV A=b`.
    pub changes: Vec<String>,
    /// Who has made it.
    pub author: String,
    /// Why.
    pub comment: String,
    /// What has written the new layer.
    pub created_by: String,
    /// Paths, from the root and without a slash, that are the container's and not the image's.
    pub left_out: Vec<String>,
}

impl ImageStore {
    /// Makes an image of a snapshot, which stays. Nothing should write to it meanwhile. Dropped, it ends.
    ///
    /// # Errors
    ///
    /// When there is no such snapshot, an option is wrong, something in it can't be in a layer, the disk is full, or
    /// a file says that it is larger than that.
    pub async fn commit(
        &self,
        snapshot: &str,
        options: CommitOptions,
    ) -> Result<Image, ImageError> {
        let id = snapshot.to_owned();
        // A thread is not dropped with who waits for it.
        let waiting = Arc::new(());
        let waits = Arc::downgrade(&waiting);
        let is_wanted = move || waits.strong_count() > 0;
        let committed = self.blocking(snapshot, move |store| {
            if let Some(named) = options.reference.as_ref().filter(|name| name.digest().is_some()) {
                return Err(ImageError::NewName(named.clone()));
            }
            let mut config = options.base()?;
            options.change(&mut config)?;
            let snapshot = store.content.snapshot(&id);
            let (snapshot, parents) = snapshot.ok_or_else(|| ImageError::NoSnapshot(id.clone()))?;
            let _parents = Lease::new(store, parents.layers.clone());
            let left_out: Vec<&str> = options.left_out.iter().map(String::as_str).collect();
            let (layer, _lease) = pack_layer(store, &snapshot.upper, &left_out, is_wanted)?;
            // What was taken away while it was packed may be missing in it.
            if store.content.snapshot(&id).is_none() {
                return Err(ImageError::NoSnapshot(id));
            }
            let layers = [parents.layers, vec![layer.diff_id]].concat();
            let step = Step {
                created_by: &options.created_by,
                author: &options.author,
                comment: &options.comment,
            };
            let documents = Documents {
                config: assemble::configuration(config, &layers, &step),
                manifests: Vec::new(),
                platform: Platform::host(),
            };
            let names: Vec<Reference> = options.reference.into_iter().collect();
            let image = store.keep_image(documents, &names, None)?;
            tracing::info!(snapshot = id, id = %image, "snapshot committed");
            store.image(&image)?.ok_or_else(|| ImageError::NotHere(image.to_string()))
        });
        let committed = committed.await;
        drop(waiting);
        committed
    }
}

impl CommitOptions {
    fn base(&self) -> Result<Map<String, Value>, ImageError> {
        if self.config.is_empty() {
            return Ok(assemble::configuration_for(&Platform::host()));
        }
        serde_json::from_str(&self.config).map_err(|error| ImageError::Manifest {
            image: "to go on from".to_owned(),
            what: "configuration",
            source: ManifestError::Json(error.to_string()),
        })
    }

    fn change(&self, config: &mut Map<String, Value>) -> Result<(), ImageError> {
        let mut run = match config.remove("config") {
            Some(Value::Object(run)) => run,
            _ => Map::new(),
        };
        shoal_dockerfile::change(&mut run, &self.changes)?;
        config.insert("config".to_owned(), run.into());
        Ok(())
    }
}

/// Packs what overlayfs has written to a folder and makes it a layer, which the lease keeps.
fn pack_layer(
    store: &Arc<Inner>,
    upper: &Path,
    left_out: &[&str],
    is_wanted: impl Fn() -> bool + Send,
) -> Result<(Unpacked, Lease), ImageError> {
    let (feed, source) = mpsc::channel(PIECES);
    let (packed, received) = std::thread::scope(|scope| {
        let packing = scope.spawn(|| compress(upper, left_out, feed, is_wanted));
        let received = import_layer(store, source, Stop::default());
        (packing.join(), received)
    });
    match (packed, received) {
        (Ok(Ok(())), Ok(layer)) => Ok(layer),
        // The disk that has filled up explains more than that nobody took the rest.
        (_, Err(IntakeError::Other(error))) => Err(error),
        (Ok(Err(error)), _) => Err(error.into()),
        (_, Err(IntakeError::Content(source))) => Err(ImageError::Commit { source }),
        (Err(_), _) => Err(ImageError::Interrupted(upper.display().to_string())),
    }
}

fn compress(
    upper: &Path,
    left_out: &[&str],
    feed: mpsc::Sender<Feed>,
    is_wanted: impl Fn() -> bool,
) -> Result<(), PackError> {
    let bound = Bound::of(upper, is_wanted).map_err(PackError::at(Path::new("/")))?;
    let pieces = BufWriter::with_capacity(PIECE, FeedWriter(feed));
    let output = bound.around(GzEncoder::new(pieces, flate2::Compression::default()));
    let packed = pack_as(upper, left_out, output, |found| bound.see(found))?;
    let done = packed
        .into_inner()
        .finish()
        .and_then(|pieces| pieces.into_inner().map_err(|e| e.into_error()));
    // Whoever takes it knows better why it did not take all.
    if let Ok(FeedWriter(feed)) = done {
        let _ = feed.blocking_send(Feed::End);
    }
    Ok(())
}

/// The writing end of a feed, for a thread of its own.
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
