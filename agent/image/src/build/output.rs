//! Exports a build result to the local image store or as an archive.

use std::collections::BTreeMap;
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

use super::error::BuildError;
use super::layered_tree::Tree;
use super::solve::solver::{Past, Stage};
use crate::archive::save::{Bundle, write_archive};
use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::reference::Reference;
use crate::store::Inner;
use crate::store::assemble::{Documents, index};

/// A built image that has not been stored or exported yet.
pub(super) struct Finished {
    pub(super) config: (Digest, Bytes),
    pub(super) layers: Vec<Digest>,
    pub(super) platform: Platform,
}

impl Finished {
    /// Creates the image for `stage`, waiting for its layer digests.
    pub(super) async fn of(stage: &Stage, spec: &BuildSpec) -> Result<Self, BuildError> {
        let layers = stage.files.diff_ids().await?;
        let config = configuration(stage, &layers, &spec.labels, spec.source_date_epoch);
        let platform = stage.platform.clone();
        Ok(Self { config: (Digest::of(&config), config.into()), layers, platform })
    }

    fn manifest(&self, store: &Inner) -> Result<(Digest, Bytes), ImageError> {
        let (id, config) = &self.config;
        let manifest = store.make_manifest(id, config.len() as u64, &self.layers)?;
        Ok((Digest::of(&manifest), manifest.into()))
    }
}

fn text(time: SystemTime) -> Value {
    jiff::Timestamp::try_from(time).map_or(Value::Null, |time| time.to_string().into())
}

fn configuration(
    stage: &Stage,
    layers: &[Digest],
    labels: &BTreeMap<String, String>,
    epoch: Option<i64>,
) -> Vec<u8> {
    let mut run: RunConfig = stage.state.config().clone();
    if !labels.is_empty() {
        let own = match run.remove("Labels") {
            Some(Value::Object(own)) => own,
            _ => Map::new(),
        };
        let labels = labels.iter().map(|(name, value)| (name.clone(), value.as_str().into()));
        run.insert(
            "Labels".to_owned(),
            own.into_iter().chain(labels).collect::<Map<_, _>>().into(),
        );
    }
    let epoch = epoch.and_then(|epoch| u64::try_from(epoch).ok());
    let epoch = epoch.map(|epoch| text(UNIX_EPOCH + Duration::from_secs(epoch)));
    let history = history(&stage.history, epoch.as_ref());
    let last = history.last().and_then(|entry| entry.get("created")).cloned();
    let created = epoch.or(last).unwrap_or_else(|| text(UNIX_EPOCH));
    let mut whole = stage.document.clone();
    if let Some(author) = stage.state.author() {
        whole.insert("author".to_owned(), author.into());
    }
    whole.insert("created".to_owned(), created);
    whole.insert("config".to_owned(), run.into());
    whole.insert("history".to_owned(), history.into());
    whole.insert("rootfs".to_owned(), json!({"type": "layers", "diff_ids": layers}));
    // Sort the keys so that the image ID is reproducible.
    whole.sort_keys();
    Value::from(whole).to_string().into_bytes()
}

/// Builds the image history. An entry without a timestamp takes that of the previous step, or of
/// the next step at the start, so that a fully cached build produces the same image.
fn history(past: &[Past], epoch: Option<&Value>) -> Vec<Value> {
    let time = |entry: &Past| match entry {
        Past::Base(entry) => entry.get("created").cloned(),
        Past::Own { created, .. } => match epoch {
            Some(epoch) => Some(epoch.clone()),
            None => created.map(text),
        },
    };
    let own = past.iter().find(|entry| matches!(entry, Past::Own { created: Some(_), .. }));
    let first = own.or_else(|| past.iter().rev().find(|entry| time(entry).is_some()));
    let mut last = first.and_then(time);
    let entry = |entry: &Past| {
        let Past::Own { created_by, has_layer, .. } = entry else {
            let Past::Base(entry) = entry else { return Value::Null };
            return entry.clone();
        };
        last = time(entry).or_else(|| last.clone());
        let mut told = Map::new();
        told.extend(last.clone().map(|created| ("created".to_owned(), created)));
        told.insert("created_by".to_owned(), created_by.as_str().into());
        if !has_layer {
            told.insert("empty_layer".to_owned(), true.into());
        }
        told.into()
    };
    past.iter().map(entry).collect()
}

/// The manifests of a build, one per platform.
struct Family {
    manifests: Vec<(Digest, Bytes)>,
    /// The image index, if there is more than one platform.
    index: Option<(Digest, Bytes)>,
    /// The position of the image that receives the tags: the host platform's image, or else the
    /// first.
    named: usize,
}

impl Family {
    fn of(store: &Inner, images: &[Finished]) -> Result<Self, ImageError> {
        let manifests = images.iter().map(|image| image.manifest(store));
        let manifests = manifests.collect::<Result<Vec<_>, _>>()?;
        let is_own = |image: &Finished| Platform::host().rank(&image.platform).is_some();
        let named = images.iter().position(is_own).unwrap_or(0);
        let listed = manifests.iter().zip(images);
        let listed: Vec<_> = listed
            .map(|((digest, bytes), image)| (digest.clone(), bytes.clone(), image.platform.clone()))
            .collect();
        let index = (images.len() > 1).then(|| index(&listed));
        Ok(Self { manifests, index, named })
    }
}

/// Stores the images locally. Returns the ID of the tagged image and the digest of the top-level
/// manifest or index.
pub(super) fn keep(
    store: &Arc<Inner>,
    images: Vec<Finished>,
    names: &[Reference],
) -> Result<(Digest, Digest), ImageError> {
    let Family { manifests, index: all, named } = Family::of(store, &images)?;
    let mut kept = None;
    for (number, (image, manifest)) in images.into_iter().zip(manifests).enumerate() {
        let mut before = names.iter().filter_map(|name| store.pinned_before(name, &image.config.0));
        let manifest = match before.next().filter(|_| all.is_none()) {
            Some(digest) => (digest.clone(), store.content.read_blob(&digest)?.into()),
            None => manifest,
        };
        let digest = all.as_ref().map_or(&manifest.0, |(digest, _)| digest).clone();
        let manifests = [manifest].into_iter().chain(all.clone()).collect();
        let documents = Documents { config: image.config, manifests, platform: image.platform };
        let names = if number == named { names } else { &[] };
        let id = store.keep_image(documents, names, None)?;
        if number == named {
            kept = Some((id, digest));
        }
    }
    kept.ok_or_else(|| ImageError::NotHere("the build result".to_owned()))
}

/// Writes the images as an archive with an OCI image layout and Docker's `manifest.json`.
pub(super) fn archive(
    store: &Arc<Inner>,
    images: Vec<Finished>,
    names: &[Reference],
    output: impl Write,
) -> Result<(Digest, Digest), ImageError> {
    let Family { manifests, index, named } = Family::of(store, &images)?;
    let mut bundles = Vec::new();
    for (number, (image, manifest)) in images.into_iter().zip(manifests).enumerate() {
        let bundle = Bundle::new(store, image.config, manifest, &image.layers)?;
        bundles.push((bundle, if number == named { names.to_vec() } else { Vec::new() }));
    }
    let own = bundles.get(named).map(|(bundle, _)| (&bundle.config.0, &bundle.manifest.0));
    let (id, digest) = own.ok_or_else(|| ImageError::NotHere("the build result".to_owned()))?;
    let digest = index.as_ref().map_or(digest, |(digest, _)| digest).clone();
    let id = id.clone();
    let output = BufWriter::with_capacity(256 << 10, output);
    let written = write_archive(store, &bundles, index.as_ref(), output);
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
    for (platform, tree) in trees {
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
        let Some(mut found) = dir.look(&name)? else { continue };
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
