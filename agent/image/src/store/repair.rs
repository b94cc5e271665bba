//! Finds damaged layers cheaply, and replaces them when their image is pulled or loaded again.
//!
//! The modification time of `layer.json` is when the layer was last known to be intact. Layers are
//! immutable, so only a layer with a later ctime needs verification. A failed verification resets
//! that time, which records the result across restarts.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::SystemTime;

use rustix::fs::{CWD, RenameFlags, renameat_with};
use shoal_files::{SafeDir, Walk};

use super::content::{Content, Description, Layer, LayerBlob};
use super::{ImageStore, Lease, use_now};
use crate::concurrency::cancel::CancelToken;
use crate::layer::Unpacked;
use crate::oci::digest::Digest;
use crate::oci::reference::Reference;

impl ImageStore {
    /// Verifies the layers of a local image that changed on disk, so that the next pull replaces
    /// those that are damaged. Dropping the future cancels it.
    pub async fn detect_damage(&self, image: &Reference) {
        let index = self.inner.catalog.current();
        let Some(record) = index.by_reference(image).and_then(|id| index.images.get(&id)) else {
            return;
        };

        let name = image.familiar();
        let layers = record.layers.clone();
        let stop = CancelToken::default();
        let _waiting = stop.drop_guard();
        let checked = self.blocking(&name, move |store| {
            let _lease = Lease::new(store, layers.clone());
            for layer in &layers {
                if store.content.has_changed(layer).unwrap_or(true) {
                    store.verify_layer(layer, &stop)?;
                }
            }
            Ok(())
        });

        if let Err(error) = checked.await {
            tracing::warn!(image = name, %error, "cannot check the image for damaged layers");
        }
    }
}

impl Content {
    /// Returns whether a layer's blob or files changed after it was last known to be intact.
    fn has_changed(&self, diff_id: &Digest) -> io::Result<bool> {
        let Some(layer) = self.state().layers.get(diff_id).cloned() else { return Ok(false) };
        let intact = fs::metadata(self.layout().layer(layer.number).join("layer.json"))?;
        let intact = (intact.mtime(), i128::from(intact.mtime_nsec()));
        let root = self.layout().layer_files(layer.number);
        let blob = &layer.blob.digest;

        let mut paths = Vec::new();
        if self.has_blob(blob) {
            paths.push(self.layout().blob(blob));
        }
        paths.push(root.clone());
        for path in paths {
            let file = fs::metadata(path)?;
            if (file.ctime(), i128::from(file.ctime_nsec())) > intact {
                return Ok(true);
            }
        }

        let root = SafeDir::from_path(&root)?;
        let mut walk = Walk::new(&root);
        while let Some(entry) = walk.next()? {
            if (entry.stat.st_ctime, i128::from(entry.stat.st_ctime_nsec)) > intact {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Records the result of verifying a layer.
    pub(super) fn set_damaged(&self, diff_id: &Digest, is_damaged: bool) {
        let mut state = self.state();
        let Some(layer) = state.layers.get_mut(diff_id) else { return };
        layer.is_damaged = is_damaged;
        let path = self.layout().layer(layer.number).join("layer.json");
        let recorded = match is_damaged {
            true => File::open(&path).and_then(|file| file.set_modified(SystemTime::UNIX_EPOCH)),
            false => use_now(&path),
        };
        if let Err(error) = recorded {
            tracing::warn!(path = %path.display(), %error, "cannot record the layer's verification");
        }
    }

    /// Returns whether a layer is stored and failed its last verification.
    pub(crate) fn is_damaged(&self, diff_id: &Digest) -> bool {
        self.state().layers.get(diff_id).is_some_and(|layer| layer.is_damaged)
    }

    /// Returns whether a pull or load has to supply a layer.
    pub(crate) fn needs_layer(&self, diff_id: &Digest) -> bool {
        self.layer_blob(diff_id).is_none() || self.is_damaged(diff_id)
    }

    /// Replaces a damaged layer with the verified files in `staging/fs` and their `archive`. The
    /// layer keeps its path, so existing containers get the new files when they next start.
    pub(super) fn replace_layer(
        &self,
        new: &Unpacked,
        staging: &Path,
        archive: &Path,
    ) -> io::Result<()> {
        let diff_id = &new.diff_id;
        let size = new.content;
        let blob = LayerBlob::from(new);
        let description =
            Description { diff_id: diff_id.clone(), size, blob: blob.clone(), is_built: false };
        fs::write(staging.join("layer.json"), serde_json::to_vec(&description)?)?;
        // Images already refer to the layer, so the replacement must be durable first.
        self.sync().map_err(io::Error::other)?;

        let mut state = self.state();
        let Some(old) = state.layers.get(diff_id).filter(|old| old.is_damaged).cloned() else {
            return Ok(());
        };
        // The built-in registry's copy is a hard link to the damaged blob.
        let served = self.layout().registry_blob(&blob.digest);
        if served.exists() {
            fs::hard_link(archive, staging.join("served"))?;
            fs::rename(staging.join("served"), served)?;
        }
        fs::rename(archive, self.layout().blob(&blob.digest))?;
        state.blobs.insert(blob.digest.clone());

        let dir = self.layout().layer(old.number);
        let files = self.layout().layer_files(old.number);
        fs::create_dir_all(&files)?;
        let mut spare = staging.join("fs");
        if state.snapshots.values().any(|snapshot| snapshot.parents.layers.contains(diff_id)) {
            // The old files may be mounted, so they stay until the layer is removed.
            spare = dir.join(format!("damaged-{}", jiff::Timestamp::now().as_nanosecond()));
            fs::rename(staging.join("fs"), &spare)?;
        }

        renameat_with(CWD, &spare, CWD, &files, RenameFlags::EXCHANGE)?;
        fs::rename(staging.join("layer.json"), dir.join("layer.json"))?;
        let layer = Layer { size, blob, is_built: false, is_damaged: false, ..old };
        state.layers.insert(diff_id.clone(), layer);
        tracing::info!(layer = %diff_id, "damaged layer replaced");
        use_now(&dir.join("layer.json"))
    }
}
