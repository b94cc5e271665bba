//! Creates an image from a container snapshot and its parent layers (`docker commit`).
//!
//! The new layer is stored like that of a build step: as files, without an archive.

use serde_json::{Map, Value};
use shoal_proto::spec::platform::Platform;

use crate::concurrency::cancel::CancelToken;
use crate::error::ImageError;
use crate::oci::image::Image;
use crate::oci::manifest::ManifestError;
use crate::oci::owners::Owners;
use crate::oci::reference::Reference;
use crate::store::assemble::{self, Documents, LayerHistory};
use crate::store::{ImageStore, Lease, copy_layer};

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
        let stop = CancelToken::default();
        let _waiting = stop.drop_guard();
        self.blocking(snapshot, move |store| {
            if let Some(named) = options.reference.as_ref().filter(|name| name.digest().is_some()) {
                return Err(ImageError::TagRequired(named.clone()));
            }
            let mut config = options.base_config()?;
            options.apply_changes(&mut config)?;

            let snapshot = store.content.snapshot(&id);
            let (snapshot, parents) = snapshot.ok_or_else(|| ImageError::NoSnapshot(id.clone()))?;
            let _parents = Lease::new(store, parents.layers.clone());
            let excluded: Vec<&str> = options.excluded.iter().map(String::as_str).collect();
            let staging = store.content.staging()?;
            let files = staging.path().join("fs");
            copy_layer(&snapshot.upper, &files, &excluded, &stop)?;
            // If the snapshot was removed during the copy, the layer may be incomplete.
            if store.content.snapshot(&id).is_none() {
                return Err(ImageError::NoSnapshot(id));
            }

            let (layer, _lease) = store.store_files(&files, || stop.check().is_ok())?;
            let layers = [parents.layers, vec![layer]].concat();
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
        })
        .await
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
