//! Creates a single-layer image from a tar archive of a root filesystem (`docker import`).

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::BytesMut;
use oci_spec::image::Config;
use serde_json::Value;
use shoal_dockerfile::{RunConfig, apply_changes, exposed_ports};
use shoal_proto::spec::platform::Platform;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::mpsc;

use crate::archive::load::ChannelReader;
use crate::concurrency::cancel::CancelToken;
use crate::error::ImageError;
use crate::layer::{
    ArchiveCompression, Expected, Feed, LayerError, PEEK_LEN, Unpacked, decompress,
};
use crate::oci::image::Image;
use crate::oci::owners::Owners;
use crate::oci::reference::Reference;
use crate::store::assemble::{self, Documents, LayerHistory};
use crate::store::ingest::{IngestError, pump, receive};
use crate::store::{ImageStore, Inner, Lease};

const CHUNK_SIZE: usize = 256 << 10;
const CHANNEL_CAPACITY: usize = 8;

/// Options for importing an archive. Empty and unset values are omitted from the image config.
#[derive(Debug, Clone)]
pub struct ImportOptions {
    /// The name and tag of the new image, or `None` to leave it untagged.
    pub reference: Option<Reference>,
    /// Arguments of the entrypoint, or the command if there is none.
    pub cmd: Vec<String>,
    /// The image's entrypoint.
    pub entrypoint: Vec<String>,
    /// Environment variables as `NAME=VALUE`.
    pub env: Vec<String>,
    /// Exposed ports, such as `8080/tcp`. The protocol defaults to TCP.
    pub expose: Vec<String>,
    /// The working directory.
    pub working_dir: Option<String>,
    /// The user as `USER[:GROUP]`, by name or ID.
    pub user: Option<String>,
    /// The image labels.
    pub labels: BTreeMap<String, String>,
    /// The platform that the image runs on.
    pub platform: Platform,
    /// Dockerfile instructions to apply to the config, such as `ENV A=b`.
    pub changes: Vec<String>,
    /// The comment recorded in the image history.
    pub comment: String,
}

impl Default for ImportOptions {
    /// Returns options for an untagged image with an empty config for the host platform.
    fn default() -> Self {
        Self {
            reference: None,
            cmd: Vec::new(),
            entrypoint: Vec::new(),
            env: Vec::new(),
            expose: Vec::new(),
            working_dir: None,
            user: None,
            labels: BTreeMap::new(),
            platform: Platform::host(),
            changes: Vec::new(),
            comment: "imported from a tar archive".to_owned(),
        }
    }
}

impl ImportOptions {
    /// Creates default options for an image named `reference`.
    #[must_use]
    pub fn new(reference: Reference) -> Self {
        Self { reference: Some(reference), ..Self::default() }
    }

    fn check(&self) -> Result<(), ImageError> {
        if let Some(named) = self.reference.as_ref().filter(|name| name.digest().is_some()) {
            return Err(ImageError::TagRequired(named.clone()));
        }
        match self.env.iter().find(|entry| entry.find('=').is_none_or(|at| at == 0)) {
            Some(entry) => Err(ImageError::Environment(entry.clone())),
            None => Ok(()),
        }
    }

    fn config(&self) -> Result<RunConfig, ImageError> {
        let non_empty = |list: &[String]| (!list.is_empty()).then(|| list.to_vec());
        let text = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
        let port =
            |text: &String| exposed_ports(text).ok_or_else(|| ImageError::Port(text.clone()));

        // Repeated ranges must not multiply the memory use.
        let mut ports = std::collections::BTreeSet::new();
        for text in &self.expose {
            ports.extend(port(text)?);
        }
        let ports = Vec::from_iter(ports);

        let mut config = Config::default();
        config.set_cmd(non_empty(&self.cmd));
        config.set_entrypoint(non_empty(&self.entrypoint));
        config.set_env(non_empty(&self.env));
        config.set_exposed_ports(non_empty(&ports));
        config.set_working_dir(text(&self.working_dir));
        config.set_user(text(&self.user));
        if !self.labels.is_empty() {
            let labels: HashMap<_, _> = self.labels.clone().into_iter().collect();
            config.set_labels(Some(labels));
        }

        let mut config = match serde_json::to_value(&config) {
            Ok(Value::Object(config)) => config,
            _ => RunConfig::new(),
        };
        apply_changes(&mut config, &self.changes)?;
        Ok(config)
    }
}

impl ImageStore {
    /// Creates an image from a root filesystem archive, either plain or compressed with gzip, zstd,
    /// xz or bzip2. An existing tag is moved to the new image. Dropping the future cancels the
    /// import and cleans up.
    ///
    /// # Errors
    ///
    /// Fails if an option is invalid, the archive is unreadable or corrupt, or the disk is full.
    pub async fn import(
        &self,
        mut reader: impl AsyncRead + Unpin + Send,
        options: ImportOptions,
    ) -> Result<Image, ImageError> {
        options.check()?;
        let config = options.config()?;
        let name = options.reference.as_ref().map_or("an image".to_owned(), Reference::familiar);
        let read_error = |source: std::io::Error| {
            let source = source.into();
            ImageError::ImportRead { image: name.clone(), source }
        };

        let mut start = Vec::new();
        let peeked = (&mut reader).take(PEEK_LEN as u64).read_to_end(&mut start).await;
        peeked.map_err(read_error)?;
        let importer = match ArchiveCompression::detect(&start) {
            None => import_layer,
            Some(_) => import_plain,
        };

        let (feed, source) = mpsc::channel(CHANNEL_CAPACITY);
        let stop = CancelToken::default();
        let _cancel_on_drop = stop.drop_guard();
        let unpacking = self.inner.spawn(move |store| importer(store, source, stop));
        let read = send((&start[..]).chain(reader), &feed).await;
        drop(feed);

        let unpacked = unpacking
            .await
            .unwrap_or(Err(IngestError::Other(ImageError::Interrupted(name.clone()))));
        read.map_err(read_error)?;
        let (unpacked, lease) = unpacked.map_err(|failure| match failure {
            IngestError::Content(source) => ImageError::Import { image: name.clone(), source },
            IngestError::Other(error) => error,
        })?;

        self.blocking(&name, move |store| {
            let mut document = assemble::base_config(&options.platform);
            document.insert("config".to_owned(), config.into());
            let step = LayerHistory { created_by: "", author: "", comment: &options.comment };
            let documents = Documents {
                config: assemble::finalize_config(document, &[unpacked.diff_id], &step),
                manifests: Vec::new(),
                platform: options.platform.clone(),
            };

            let names: Vec<Reference> = options.reference.into_iter().collect();
            let id = store.register_image(documents, &names, Owners::shared(&names), None)?;
            drop(lease);
            tracing::info!(id = %id, "image imported");
            store.image(&id)?.ok_or_else(|| ImageError::NotFound(id.to_string()))
        })
        .await
    }
}

/// Streams `reader` into `feed`. `Feed::End` is sent only if the whole input was read.
pub(crate) async fn send(
    mut reader: impl AsyncRead + Unpin,
    feed: &mpsc::Sender<Feed>,
) -> std::io::Result<()> {
    loop {
        let mut chunk = BytesMut::with_capacity(CHUNK_SIZE);
        let last = reader.read_buf(&mut chunk).await? == 0;
        let message = if last { Feed::End } else { Feed::Data(chunk.freeze()) };
        // If the receiver is gone, it reports its own error.
        if feed.send(message).await.is_err() || last {
            return Ok(());
        }
    }
}

/// Stores the stream as a layer without expected digests. The lease protects it until it is part of
/// an image.
fn import_layer(
    store: &Arc<Inner>,
    source: mpsc::Receiver<Feed>,
    stop: CancelToken,
) -> Result<(Unpacked, Lease), IngestError> {
    let received = receive(&store.content, source, Expected { stop, ..Expected::default() })?;
    let blob = received.layer.blob.clone();
    let diff_id = received.layer.diff_id.clone();
    let lease = Lease::new(store, vec![blob, diff_id]);
    Ok((received.commit(&store.content)?, lease))
}

/// Imports an xz or bzip2 archive. Layers cannot use these formats, so it is stored uncompressed.
fn import_plain(
    store: &Arc<Inner>,
    source: mpsc::Receiver<Feed>,
    stop: CancelToken,
) -> Result<(Unpacked, Lease), IngestError> {
    let (feed, plain) = mpsc::channel(CHANNEL_CAPACITY);
    std::thread::scope(|scope| {
        let decoding = scope.spawn(move || {
            let plain = decompress(ChannelReader::new(source))?;
            pump(plain, &feed).map_err(|error| LayerError::Decompress(error.into()))
        });
        let imported = import_layer(store, plain, stop);
        match decoding.join() {
            Ok(Err(error)) => Err(IngestError::Content(error)),
            _ => imported,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oci::digest::Digest;

    #[test]
    fn rejects_invalid_options() {
        let mut options = ImportOptions::new("a".parse().unwrap());
        options.env = vec!["PATH".to_owned()];
        assert!(matches!(options.check(), Err(ImageError::Environment(_))));
        let pinned = format!("a@{}", Digest::of(b""));
        let options = ImportOptions::new(pinned.parse().unwrap());
        assert!(matches!(options.check(), Err(ImageError::TagRequired(_))));
    }
}
