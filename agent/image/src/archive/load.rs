//! Loads image archives in OCI layout or `docker save` format.
//!
//! Entries can appear in any order, so all files are staged first. Layers that are not already
//! stored are then verified and unpacked as in a pull.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use serde::Deserialize;
use shoal_proto::spec::platform::Platform;
use tokio::io::AsyncRead;
use tokio::sync::mpsc;

use crate::archive::import::send;
use crate::archive::save::{FULL_NAME, REF_NAME};
use crate::concurrency::cancel::CancelToken;
use crate::error::load::{LoadError, MAX_DOCUMENTS, MAX_FILES, MAX_IMAGES, MAX_NAME_BYTES};
use crate::error::{ImageError, is_full};
use crate::layer::{Archive, Expected, Feed, FreeSpaceGuard, Kind, TarError, clean, decompress};
use crate::oci::digest::Digest;
use crate::oci::json::{self, JsonError};
use crate::oci::manifest::{self, Document, MAX_DOCUMENT, Manifest, ManifestError};
use crate::oci::owners::Owners;
use crate::oci::reference::Reference;
use crate::store::assemble::Documents;
use crate::store::ingest::{IngestError, receive_file};
use crate::store::{ImageStore, Inner, Lease, Staging};
use shoal_files::truncate_text::{excerpt, excerpt_bytes};

const CHANNEL_CAPACITY: usize = 8;
const BUFFER_SIZE: usize = 256 << 10;
/// Maximum length of a link chain within the archive.
const MAX_LINKS: usize = 8;

/// An image loaded from an archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loaded {
    /// The image ID.
    pub id: Digest,
    /// The tags assigned to the image, in short form.
    pub names: Vec<String>,
    /// The tags that were moved from another image, each with that image's ID.
    pub taken_from: BTreeMap<String, Digest>,
}

impl From<TarError> for ImageError {
    fn from(error: TarError) -> Self {
        LoadError::from(error).into()
    }
}

impl ImageStore {
    /// Loads all images from a plain or compressed archive. Existing tags are moved to the loaded
    /// images. The tags of a multi-platform image refer to the host's platform, and its other
    /// platforms are loaded too.
    ///
    /// # Errors
    ///
    /// Fails if the archive is unreadable, corrupt or has no images, or if the disk is full. Images
    /// loaded before the failure are kept.
    pub async fn load(
        &self,
        reader: impl AsyncRead + Unpin + Send,
    ) -> Result<Vec<Loaded>, ImageError> {
        let (feed, source) = mpsc::channel(CHANNEL_CAPACITY);
        let stop = CancelToken::default();
        let _cancel_on_drop = stop.drop_guard();
        let loading = self.inner.spawn(move |store| load(store, source, stop));
        let read = send(reader, &feed).await;
        drop(feed);
        let loaded = loading.await;
        read.map_err(|error| ImageError::LoadRead(error.into()))?;
        loaded.unwrap_or_else(|_| Err(ImageError::Interrupted("the archive".to_owned())))
    }
}

fn load(
    store: &Arc<Inner>,
    source: mpsc::Receiver<Feed>,
    stop: CancelToken,
) -> Result<Vec<Loaded>, ImageError> {
    let files = StagedArchive::stage(store, ChannelReader::new(source), stop)?;
    let images = files.images()?;
    if images.iter().map(|image| 1 + image.variants.len()).sum::<usize>() > MAX_IMAGES {
        return Err(LoadError::TooManyImages.into());
    }
    let keep = |image: ArchivedImage| {
        files.stop.check().map_err(|_| ImageError::Interrupted("the archive".to_owned()))?;
        image.store(store, &files)
    };
    images.into_iter().map(keep).collect()
}

/// A blocking reader over a feed channel. Fails if the channel closes without `Feed::End`.
pub(crate) struct ChannelReader {
    source: mpsc::Receiver<Feed>,
    current: Bytes,
    ended: bool,
}

impl ChannelReader {
    pub(crate) fn new(source: mpsc::Receiver<Feed>) -> Self {
        Self { source, current: Bytes::new(), ended: false }
    }
}

impl Read for ChannelReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty() && !self.ended {
            match self.source.blocking_recv() {
                Some(Feed::Data(bytes)) => self.current = bytes,
                Some(Feed::End) => self.ended = true,
                None => return Err(io::ErrorKind::UnexpectedEof.into()),
            }
        }
        let length = buffer.len().min(self.current.len());
        self.current.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}

/// A staged archive entry.
enum StagedEntry {
    /// A regular file, identified by its number in the staging directory.
    File(u64),
    /// A link to another path. Older archives use links for layers that images share.
    Link(Vec<u8>),
}

impl StagedEntry {
    /// Returns the heap memory used by the entry, in bytes.
    fn length(&self) -> usize {
        match self {
            Self::File(_) => 0,
            Self::Link(target) => target.len(),
        }
    }
}

/// The staged files of an archive.
struct StagedArchive {
    staging: Staging,
    entries: BTreeMap<Vec<u8>, StagedEntry>,
    /// Total bytes of metadata documents read so far.
    document_bytes: Cell<usize>,
    stop: CancelToken,
}

impl StagedArchive {
    /// Writes the archive's regular files to a staging directory and records its links.
    fn stage(store: &Inner, source: ChannelReader, stop: CancelToken) -> Result<Self, ImageError> {
        let staging = store.content.staging()?;
        let mut files = Self {
            staging,
            entries: BTreeMap::new(),
            document_bytes: Cell::new(0),
            stop: stop.clone(),
        };
        let plain = decompress(source).map_err(LoadError::from)?;
        let mut archive = Archive::new(BufReader::with_capacity(BUFFER_SIZE, stop.wrap(plain)));

        let mut space = FreeSpaceGuard::new();
        let mut name_bytes = 0;
        let mut numbers = 0..MAX_FILES as u64;
        while let Some(entry) = archive.next().map_err(LoadError::from)? {
            let number = numbers.next().ok_or(LoadError::TooMany)?;
            let Some(path) = clean(&entry.path) else { continue };

            let staged = match entry.kind {
                Kind::File => {
                    let path = files.staged_path(number);
                    let io = |error: io::Error| match is_full(&error) {
                        true => ImageError::DiskFull { path: store.content.layout().root().into() },
                        false => ImageError::io("write", &path, error),
                    };

                    let mut file = File::create_new(&path).map_err(io)?;
                    space.charge(&file, FreeSpaceGuard::ENTRY_COST).map_err(io)?;
                    archive.data(|chunk| {
                        space.charge(&file, chunk.len() as u64).map_err(io)?;
                        file.write_all(chunk).map_err(io)
                    })?;
                    StagedEntry::File(number)
                }
                Kind::HardLink => StagedEntry::Link(entry.link),
                Kind::Symlink => {
                    let parent = path.iter().rposition(|b| *b == b'/').map_or(0, |slash| slash + 1);
                    StagedEntry::Link([&path[..parent], &entry.link].concat())
                }
                _ => continue,
            };

            name_bytes += path.len() + staged.length();
            if name_bytes > MAX_NAME_BYTES {
                return Err(LoadError::TooMany.into());
            }
            // If a path occurs twice, the last entry wins.
            files.entries.insert(path, staged);
        }

        archive.drain().map_err(LoadError::from)?;
        Ok(files)
    }

    fn staged_path(&self, number: u64) -> PathBuf {
        self.staging.path().join(number.to_string())
    }

    /// Returns the staged file for an archive path, following links.
    fn find(&self, path: &str) -> Option<PathBuf> {
        let mut path = clean(path.as_bytes())?;
        for _ in 0..MAX_LINKS {
            match self.entries.get(&path)? {
                StagedEntry::File(number) => return Some(self.staged_path(*number)),
                StagedEntry::Link(target) => path = clean(target)?,
            }
        }
        None
    }

    /// Reads the document at `path`, or returns `None` if it is missing.
    fn read(&self, path: &str) -> Result<Option<Bytes>, ImageError> {
        let Some(staged) = self.find(path) else { return Ok(None) };
        let mut bytes = Vec::new();
        let read = File::open(&staged)
            .and_then(|file| file.take(MAX_DOCUMENT + 1).read_to_end(&mut bytes));
        read.map_err(|error| ImageError::io("read", &staged, error))?;
        if bytes.len() as u64 > MAX_DOCUMENT {
            let source =
                ManifestError::Json(format!("document is longer than {MAX_DOCUMENT} bytes"));
            return Err(LoadError::Document { what: excerpt(path), source }.into());
        }
        self.document_bytes.update(|read| read + bytes.len());
        if self.document_bytes.get() > MAX_DOCUMENTS {
            return Err(LoadError::Documents.into());
        }
        Ok(Some(bytes.into()))
    }

    /// Reads the document at `path`, which must exist.
    fn document(&self, path: &str) -> Result<Bytes, ImageError> {
        self.read(path)?.ok_or_else(|| LoadError::Missing(excerpt(path)).into())
    }

    /// Reads a metadata blob and verifies its digest.
    fn blob(&self, digest: &Digest) -> Result<Bytes, ImageError> {
        let bytes = self.document(&blob_path(digest))?;
        if digest.matches(&bytes) {
            return Ok(bytes);
        }
        let (want, got) = (digest.clone(), Digest::of(&bytes));
        Err(LoadError::Digest { what: blob_path(digest), want, got }.into())
    }

    /// Lists the images from `index.json`, or else from `manifest.json`. Tags are collected from
    /// both.
    fn images(&self) -> Result<Vec<ArchivedImage>, ImageError> {
        let docker = match self.read("manifest.json")? {
            Some(bytes) => read_json::<Vec<Docker>>("manifest.json", &bytes)?,
            None => Vec::new(),
        };
        let index = self.read("index.json")?;
        let index = index.map(|bytes| read_json::<Layout>("index.json", &bytes)).transpose()?;
        let Some(entries) = index.and_then(|index| index.manifests).filter(|all| !all.is_empty())
        else {
            if docker.is_empty() {
                return Err(LoadError::NoImages.into());
            }
            return docker.iter().map(|image| self.read_docker_image(image)).collect();
        };

        let mut images: Vec<ArchivedImage> = Vec::new();
        for entry in entries {
            let image = self.read_oci_image(&entry)?;
            // The index lists an image once per tag.
            match images
                .iter_mut()
                .find(|other| other.config == image.config && other.variants == image.variants)
            {
                Some(other) => other.names.extend(image.names),
                None => images.push(image),
            }
        }

        // Add the tags that only `manifest.json` has.
        let listed: BTreeSet<String> =
            images.iter().flat_map(|image| &image.names).map(ToString::to_string).collect();
        for image in &docker {
            let config = self.document(&image.config)?;
            let mut names = image.names();
            names.retain(|name| !listed.contains(&name.to_string()));
            if let Some(known) = images.iter_mut().find(|known| known.config.1 == config) {
                known.names.extend(names);
            }
        }
        Ok(images)
    }

    fn read_docker_image(&self, image: &Docker) -> Result<ArchivedImage, ImageError> {
        let config = self.document(&image.config)?;
        let config = (Digest::of(&config), config);
        let layers = image.layers.iter().map(|path| (path.clone(), None)).collect();
        Ok(ArchivedImage {
            names: image.names(),
            config,
            manifests: Vec::new(),
            layers,
            variants: Vec::new(),
        })
    }

    /// Reads the image of an `index.json` entry. For a multi-platform image, that is the host's
    /// platform, or else another one, with the remaining platforms as variants.
    fn read_oci_image(&self, entry: &Descriptor) -> Result<ArchivedImage, ImageError> {
        let top = (entry.digest.clone(), self.blob(&entry.digest)?);
        let index = match read_manifest(&top, entry.media_type.as_deref())? {
            Document::Manifest(manifest) => {
                return Ok(ArchivedImage {
                    names: entry.names(),
                    ..self.image_from_manifest(manifest, vec![top])?
                });
            }
            Document::Index(index) => index,
        };

        let wanted = Platform::host();
        let chosen = index.choose_for_host();
        let mut variants = Vec::new();
        for platform in index.platforms().iter().take(MAX_IMAGES) {
            let Some(other) = index.choose(platform).filter(|other| Some(*other) != chosen) else {
                continue;
            };
            // An index may list platforms that the archive does not contain.
            match self.listed_image(&other.digest, &top) {
                Ok(image) if image.layers.iter().all(|(path, _)| self.find(path).is_some()) => {
                    variants.push(image)
                }
                Ok(_) | Err(ImageError::Load(LoadError::Missing(_))) => {}
                Err(error) => return Err(error),
            }
        }

        let image = match chosen {
            Some(chosen) => self.listed_image(&chosen.digest, &top)?,
            None => variants.pop().ok_or(LoadError::Platform { wanted })?,
        };
        Ok(ArchivedImage { names: entry.names(), variants, ..image })
    }

    /// Reads the image whose manifest `digest` is listed in `index`.
    fn listed_image(
        &self,
        digest: &Digest,
        index: &(Digest, Bytes),
    ) -> Result<ArchivedImage, ImageError> {
        let document = (digest.clone(), self.blob(digest)?);
        let Document::Manifest(manifest) = read_manifest(&document, None)? else {
            let source = ManifestError::Type("nested index".to_owned());
            return Err(LoadError::Document { what: blob_path(digest), source }.into());
        };
        self.image_from_manifest(manifest, vec![document, index.clone()])
    }

    fn image_from_manifest(
        &self,
        manifest: Manifest,
        manifests: Vec<(Digest, Bytes)>,
    ) -> Result<ArchivedImage, ImageError> {
        let Manifest { config, layers } = manifest;
        let layers = layers
            .into_iter()
            .map(|layer| (blob_path(&layer.digest), Some((layer.digest, layer.size))));
        let layers = layers.collect();
        let config = (config.digest.clone(), self.blob(&config.digest)?);
        Ok(ArchivedImage { names: Vec::new(), config, manifests, layers, variants: Vec::new() })
    }
}

/// An image in an archive.
#[derive(PartialEq)]
struct ArchivedImage {
    names: Vec<Reference>,
    /// The other platforms of a multi-platform image.
    variants: Vec<Self>,
    config: (Digest, Bytes),
    /// The manifest followed by its index, with their digests. Empty for Docker's format.
    manifests: Vec<(Digest, Bytes)>,
    /// The archive path and expected digest and size of each layer, lowest first.
    layers: Vec<(String, Option<(Digest, u64)>)>,
}

impl ArchivedImage {
    /// Unpacks the missing layers and registers the image and its variants in the store.
    fn store(mut self, store: &Arc<Inner>, files: &StagedArchive) -> Result<Loaded, ImageError> {
        for variant in self.variants.drain(..) {
            variant.store(store, files)?;
        }

        let document = |source| LoadError::Document { what: "configuration".to_owned(), source };
        let (_, diff_ids) = manifest::read_config(&self.config.1).map_err(document)?;
        if self.layers.len() != diff_ids.len() {
            let layers = self.layers.len();
            let diff_ids = diff_ids.len();
            return Err(document(ManifestError::Layers { layers, diff_ids }).into());
        }

        let _lease = Lease::new(store, diff_ids.clone());
        for ((path, blob), diff_id) in self.layers.drain(..).zip(diff_ids) {
            if store.content.needs_layer(&diff_id) {
                let file = files.find(&path).ok_or_else(|| LoadError::Missing(excerpt(&path)))?;
                store_layer(
                    store,
                    &path,
                    &file,
                    Expected { blob, diff_id: Some(diff_id), stop: files.stop.clone() },
                )?;
            }
        }

        let mut names = self.names;
        names.sort_by_key(ToString::to_string);
        names.dedup();
        let documents = Documents {
            config: self.config,
            manifests: self.manifests,
            platform: Platform::host(),
        };

        let before = store.catalog.current();
        let id = store.register_image(documents, &names, Owners::shared(&names), None)?;
        let holders =
            names.iter().filter_map(|name| Some((name.familiar(), before.by_reference(name)?)));
        let taken_from = holders.filter(|(_, holder)| *holder != id).collect();
        tracing::info!(id = %id, "image loaded");
        Ok(Loaded { id, names: names.iter().map(Reference::familiar).collect(), taken_from })
    }
}

/// Verifies and unpacks the layer archive `file` into the store. `name` appears in errors.
pub(super) fn store_layer(
    store: &Arc<Inner>,
    name: &str,
    file: &Path,
    expected: Expected,
) -> Result<(), ImageError> {
    let received =
        receive_file(&store.content, file, expected).map_err(|failure| match failure {
            IngestError::Content(source) => {
                LoadError::Layer { layer: excerpt(name), source }.into()
            }
            IngestError::Other(error) => error,
        })?;
    let _lease = Lease::new(store, vec![received.layer.blob.clone()]);
    received.commit(&store.content).map(drop)
}

fn blob_path(digest: &Digest) -> String {
    format!("blobs/{}", digest.as_str().replace(':', "/"))
}

fn read_manifest(
    (digest, bytes): &(Digest, Bytes),
    kind: Option<&str>,
) -> Result<Document, LoadError> {
    manifest::read(kind, bytes)
        .map_err(|source| LoadError::Document { what: blob_path(digest), source })
}

fn read_json<T: serde::de::DeserializeOwned>(what: &str, bytes: &[u8]) -> Result<T, LoadError> {
    json::read(bytes).map_err(|error: JsonError| LoadError::Document {
        what: what.to_owned(),
        source: ManifestError::Json(excerpt_bytes(error.to_string().as_bytes())),
    })
}

/// An entry of Docker's `manifest.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Docker {
    config: String,
    repo_tags: Option<Vec<String>>,
    layers: Vec<String>,
}

impl Docker {
    fn names(&self) -> Vec<Reference> {
        let names = self.repo_tags.iter().flatten().filter_map(|name| name.parse().ok());
        names.filter(|name: &Reference| name.digest().is_none()).collect()
    }
}

/// The required fields of an OCI layout's `index.json`.
#[derive(Deserialize)]
struct Layout {
    manifests: Option<Vec<Descriptor>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Descriptor {
    media_type: Option<String>,
    digest: Digest,
    #[serde(default)]
    annotations: BTreeMap<String, String>,
}

impl Descriptor {
    /// Returns the image name from the annotations. Some tools write only a tag, which is ignored.
    fn names(&self) -> Vec<Reference> {
        let full = self.annotations.get(FULL_NAME);
        let short = self.annotations.get(REF_NAME).filter(|name| name.contains([':', '/']));
        let name = full.or(short).and_then(|name| name.parse::<Reference>().ok());
        name.filter(|name| name.digest().is_none()).into_iter().collect()
    }
}
