//! Moves images and the built-in registry's blobs between the image store and a snapshot's files.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use shoal_image::{Digest, ImageError, ManifestRefs, Platform, Reference};
use shoal_proto::spec::image_name::without_tag;
use shoal_proto::v1::{ImageToSave, SaveStateJob, SavedState};
use tokio::fs;
use tokio::io::AsyncReadExt as _;

use super::StateError;
use crate::node::Node;

const IMAGES_DIR: &str = "images";
const REGISTRY_DIR: &str = "registry";
/// How long to wait for the blobs of a recent push to another manager.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const CHUNK_BYTES: u64 = 1 << 20;

fn image_path(name: &str) -> String {
    format!("{IMAGES_DIR}/{}", Digest::of(name.as_bytes()).hex())
}

/// Writes the images and blobs of `job` below `dir`, and reports those that are unavailable.
pub(super) async fn write(node: &Node, job: &SaveStateJob, dir: &Path) -> io::Result<SavedState> {
    let mut saved = SavedState::default();
    for image in &job.images {
        if saved.images.contains(&image.name) {
            continue;
        }
        let image_dir = dir.join(image_path(&image.name));
        fs::create_dir_all(&image_dir).await?;
        match write_image(node, image, &image_dir).await {
            Ok(()) => saved.images.push(image.name.clone()),
            Err(error) => {
                fs::remove_dir_all(&image_dir).await?;
                saved.missing_images.insert(image.name.clone(), error.to_string());
            }
        }
    }

    let registry = dir.join(REGISTRY_DIR);
    let began = Instant::now();
    fs::create_dir_all(&registry).await?;
    for (name, manifest) in &job.manifests {
        let blobs = ManifestRefs::read(None, manifest).map(|refs| refs.blobs).unwrap_or_default();
        for blob in blobs {
            while let Err(error) = node.images.back_up_registry_blob(&blob, &registry).await {
                if began.elapsed() > REPLICATION_TIMEOUT {
                    saved.missing_images.insert(format!("cluster/{name}"), error.to_string());
                    break;
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }
    Ok(saved)
}

/// Fetches an image from whichever node has it, without applying its tag, and writes it to `dir`.
async fn write_image(node: &Node, image: &ImageToSave, dir: &Path) -> Result<(), ImageError> {
    let source = image.source.clone().unwrap_or_default();
    let pinned: Reference = without_tag(&source.reference).parse()?;
    let top = pinned.digest().ok_or_else(|| ImageError::NotFound(image.name.clone()))?;
    let platforms = source.platforms.iter().map(Platform::from).collect();
    let credentials = node.registry_auth(None).for_origin(source.origin());
    let fetched = node.images.replicate(&pinned, &platforms, &credentials).await;
    // An index may list a platform that no node has ever had.
    node.images.back_up(&image.name, top, dir).await.map_err(|error| fetched.err().unwrap_or(error))
}

/// Returns the paths in a snapshot of those of `names` that this node lacks, or all paths.
pub(super) fn needed_paths(node: &Node, names: &[String]) -> Vec<String> {
    if names.is_empty() {
        return vec![IMAGES_DIR.to_owned(), REGISTRY_DIR.to_owned()];
    }
    let missing = names.iter().filter(|name| node.images.id_of(name).is_none());
    missing.map(|name| image_path(name)).collect()
}

/// Stores all images and blobs below `dir` durably, and returns the images' names.
pub(super) async fn restore(node: &Node, dir: &Path) -> Result<Vec<String>, StateError> {
    let mut names = Vec::new();
    for image in entries(&dir.join(IMAGES_DIR)).await? {
        names.push(node.images.restore(&image).await?);
        fs::remove_dir_all(&image).await?;
    }
    for blob in entries(&dir.join(REGISTRY_DIR)).await? {
        restore_blob(node, &blob).await?;
        fs::remove_file(&blob).await?;
    }
    node.images.flush().await?;
    Ok(names)
}

async fn restore_blob(node: &Node, path: &Path) -> Result<(), StateError> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let digest: Digest = name.parse().map_err(io::Error::other)?;
    let mut file = fs::File::open(path).await?;
    let mut upload = node.images.registry_blobs().receive().await?;
    let mut chunk = Vec::new();
    while (&mut file).take(CHUNK_BYTES).read_to_end(&mut chunk).await? > 0 {
        upload = upload.write(std::mem::take(&mut chunk).into()).await?;
    }
    match upload.commit(&digest).await? {
        true => Ok(()),
        false => Err(ImageError::ContentMissing { content: digest }.into()),
    }
}

async fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    if fs::try_exists(dir).await? {
        let mut listing = fs::read_dir(dir).await?;
        while let Some(entry) = listing.next_entry().await? {
            paths.push(entry.path());
        }
    }
    Ok(paths)
}
