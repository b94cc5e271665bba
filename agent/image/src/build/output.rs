//! Exports a build result to the local image store or as an archive.

use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use rustix::fs::FileType;
use serde_json::{Map, Value, json};
use shoal_dockerfile::RunConfig;
use shoal_files::Packer;
use shoal_proto::spec::platform::Platform;
use shoal_proto::v1::BuildSpec;

use super::cache::preview;
use super::error::BuildError;
use super::merged_layers::Tree;
use super::solve::solver::{HistoryEntry, Stage};
use crate::archive::save::{Bundle, write_archive};
use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::owners::Owners;
use crate::oci::reference::Reference;
use crate::store::assemble::{Documents, index};
use crate::store::{Inner, PREVIEW_SCOPE_KEY};

/// A built image that has not been stored or exported yet.
pub(super) struct BuiltImage {
    pub(super) config: (Digest, Bytes),
    pub(super) layers: Vec<Digest>,
    pub(super) platform: Platform,
}

impl BuiltImage {
    /// Creates the image for `stage`, waiting for its layer digests.
    pub(super) async fn from_stage(stage: &Stage, spec: &BuildSpec) -> Result<Self, BuildError> {
        let layers = stage.files.diff_ids().await?;
        let config = configuration(stage, &layers, spec);
        let platform = stage.platform.clone();
        Ok(Self { config: (Digest::of(&config), config.into()), layers, platform })
    }

    fn manifest(&self, store: &Inner) -> Result<(Digest, Bytes), ImageError> {
        let (id, config) = &self.config;
        let manifest = store.generate_manifest(id, config.len() as u64, &self.layers)?;
        Ok((Digest::of(&manifest), manifest.into()))
    }
}

fn format_time(time: SystemTime) -> Value {
    jiff::Timestamp::try_from(time).map_or(Value::Null, |time| time.to_string().into())
}

/// Serializes the image config. The labels of `spec` override those of the Dockerfile.
fn configuration(stage: &Stage, layers: &[Digest], spec: &BuildSpec) -> Vec<u8> {
    let labels = &spec.labels;
    let mut run: RunConfig = stage.state.config().clone();
    if !labels.is_empty() {
        let from_dockerfile = match run.remove("Labels") {
            Some(Value::Object(from_dockerfile)) => from_dockerfile,
            _ => Map::new(),
        };
        let labels = labels.iter().map(|(name, value)| (name.clone(), value.as_str().into()));
        run.insert(
            "Labels".to_owned(),
            from_dockerfile.into_iter().chain(labels).collect::<Map<_, _>>().into(),
        );
    }

    let epoch = spec.source_date_epoch.and_then(|epoch| u64::try_from(epoch).ok());
    let epoch = epoch.map(|epoch| format_time(UNIX_EPOCH + Duration::from_secs(epoch)));
    let history = history(&stage.history, epoch.as_ref());
    let last = history.last().and_then(|entry| entry.get("created")).cloned();
    let created = epoch.or(last).unwrap_or_else(|| format_time(UNIX_EPOCH));

    let mut document = stage.document.clone();
    if let Some(author) = stage.state.author() {
        document.insert("author".to_owned(), author.into());
    }
    document.insert("created".to_owned(), created);
    document.insert("config".to_owned(), run.into());
    document.insert("history".to_owned(), history.into());
    document.insert("rootfs".to_owned(), json!({"type": "layers", "diff_ids": layers}));
    // A fully cached build would otherwise have another stack's image ID, and so share its owners.
    if let Some(scope) = preview::scope(spec) {
        document.insert(PREVIEW_SCOPE_KEY.to_owned(), scope.into());
    }
    // Sort the keys so that the image ID is reproducible.
    document.sort_keys();
    Value::from(document).to_string().into_bytes()
}

/// Builds the image history. An entry without a timestamp takes that of the previous step, or of
/// the next step at the start, so that a fully cached build produces the same image.
fn history(entries: &[HistoryEntry], epoch: Option<&Value>) -> Vec<Value> {
    let time = |entry: &HistoryEntry| match entry {
        HistoryEntry::Base(entry) => entry.get("created").cloned(),
        HistoryEntry::Built { created, .. } => match epoch {
            Some(epoch) => Some(epoch.clone()),
            None => created.map(format_time),
        },
    };
    let first_timed_step =
        entries.iter().find(|entry| matches!(entry, HistoryEntry::Built { created: Some(_), .. }));
    let first =
        first_timed_step.or_else(|| entries.iter().rev().find(|entry| time(entry).is_some()));
    let mut last_time = first.and_then(time);

    let entry = |entry: &HistoryEntry| {
        let (created_by, has_layer) = match entry {
            HistoryEntry::Base(inherited) => return inherited.clone(),
            HistoryEntry::Built { created_by, has_layer, .. } => (created_by, has_layer),
        };
        last_time = time(entry).or_else(|| last_time.clone());
        let mut fields = Map::new();
        fields.extend(last_time.clone().map(|created| ("created".to_owned(), created)));
        fields.insert("created_by".to_owned(), created_by.as_str().into());
        if !has_layer {
            fields.insert("empty_layer".to_owned(), true.into());
        }
        fields.into()
    };

    entries.iter().map(entry).collect()
}

/// The manifests of a build, one per platform.
struct ManifestSet {
    manifests: Vec<(Digest, Bytes)>,
    /// The image index, if there is more than one platform.
    index: Option<(Digest, Bytes)>,
    /// The position of the image that receives the tags: the host platform's image, or else the
    /// first.
    tagged: usize,
}

impl ManifestSet {
    fn new(store: &Inner, images: &[BuiltImage]) -> Result<Self, ImageError> {
        let manifests = images.iter().map(|image| image.manifest(store));
        let manifests = manifests.collect::<Result<Vec<_>, _>>()?;
        let is_native = |image: &BuiltImage| Platform::host().rank(&image.platform).is_some();
        let tagged = images.iter().position(is_native).unwrap_or(0);
        let listed = manifests.iter().zip(images);
        let listed: Vec<_> = listed
            .map(|((digest, bytes), image)| (digest.clone(), bytes.clone(), image.platform.clone()))
            .collect();
        let index = (images.len() > 1).then(|| index(&listed));
        Ok(Self { manifests, index, tagged })
    }
}

/// Stores the images locally. Returns the ID of the tagged image and the digest of the top-level
/// manifest or index.
pub(super) fn store_images(
    store: &Arc<Inner>,
    images: Vec<BuiltImage>,
    names: &[Reference],
    owners: &Owners,
    stack: Option<&str>,
) -> Result<(Digest, Digest), ImageError> {
    let ManifestSet { manifests, index: image_index, tagged } = ManifestSet::new(store, &images)?;
    let mut stored = None;
    for (number, (image, manifest)) in images.into_iter().zip(manifests).enumerate() {
        // A single-platform image keeps its previous manifest, so that its digest does not change.
        let mut before = names.iter().filter_map(|name| store.pinned_before(name, &image.config.0));
        let manifest = match before.next().filter(|_| image_index.is_none()) {
            Some(digest) => (digest.clone(), store.content.read_blob(&digest)?.into()),
            None => manifest,
        };

        let digest = image_index.as_ref().map_or(&manifest.0, |(digest, _)| digest).clone();
        let manifests = [manifest].into_iter().chain(image_index.clone()).collect();
        let documents = Documents { config: image.config, manifests, platform: image.platform };
        let names = if number == tagged { names } else { &[] };
        let id = store.register_for_stack(documents, names, owners.clone(), None, stack)?;
        if number == tagged {
            stored = Some((id, digest));
        }
    }

    stored.ok_or_else(|| ImageError::NotFound("the build result".to_owned()))
}

/// Writes the images as an archive with an OCI image layout and Docker's `manifest.json`.
pub(super) fn archive(
    store: &Arc<Inner>,
    images: Vec<BuiltImage>,
    names: &[Reference],
    output: impl Write,
) -> Result<(Digest, Digest), ImageError> {
    let ManifestSet { manifests, index, tagged } = ManifestSet::new(store, &images)?;
    let mut bundles = Vec::new();
    for (number, (image, manifest)) in images.into_iter().zip(manifests).enumerate() {
        let bundle = Bundle::new(store, image.config, manifest, &image.layers)?;
        bundles.push((bundle, if number == tagged { names.to_vec() } else { Vec::new() }));
    }
    let tagged_image = bundles.get(tagged).map(|(bundle, _)| (&bundle.config.0, &bundle.manifest));
    let (id, manifest) =
        tagged_image.ok_or_else(|| ImageError::NotFound("the build result".to_owned()))?;
    let root = index.unwrap_or_else(|| manifest.clone());
    let id = id.clone();
    let digest = root.0.clone();
    let output = BufWriter::with_capacity(256 << 10, output);
    let written = write_archive(store, &bundles, &[(root, names.to_vec())], output);
    written.map_err(|source| ImageError::Save(source.into()))?;
    Ok((id, digest))
}

/// Writes the flattened root filesystems as a tar archive. With multiple platforms, each gets a
/// directory such as `linux_arm64`.
pub(super) fn files(
    trees: &[(Platform, Tree)],
    epoch: Option<i64>,
    output: impl Write,
) -> io::Result<()> {
    let mut packer = Packer::new(BufWriter::with_capacity(256 << 10, output));
    // BuildKit's clients require the entries in lexical order.
    let mut sorted: Vec<_> = trees.iter().collect();
    sorted.sort_by_key(|(platform, _)| platform.to_string().replace('/', "_"));
    for (platform, tree) in sorted {
        let mut top = PathBuf::new();
        if trees.len() > 1 {
            top.push(platform.to_string().replace('/', "_"));
            if let Some(found) = tree.root()?.stat()? {
                let source = tree.source(found.layer, Path::new(""), FileType::Directory)?;
                packer.add(&top, &found.stat, source)?;
            }
        }
        add_files(&mut packer, &top, tree, epoch)?;
    }
    packer.finish().map(drop)
}

fn add_files(
    packer: &mut Packer<impl Write>,
    top: &Path,
    tree: &Tree,
    epoch: Option<i64>,
) -> io::Result<()> {
    let root = tree.root()?;
    let mut levels = vec![(PathBuf::new(), root.names()?.into_iter(), root)];
    while let Some((path, names, dir)) = levels.last_mut() {
        let Some(name) = names.next() else {
            levels.pop();
            continue;
        };

        let path = path.join(&name);
        let Some(mut found) = dir.lookup(&name)? else { continue };
        if let Some(epoch) = epoch {
            found.stat.st_mtime = found.stat.st_mtime.min(epoch as _);
        }

        let kind = shoal_files::kind(&found.stat);
        packer.add(&top.join(&path), &found.stat, tree.source(found.layer, &path, kind)?)?;
        if kind == FileType::Directory {
            let inner = dir.enter(&name)?;
            levels.push((path, inner.names()?.into_iter(), inner));
        }
    }
    Ok(())
}
