//! Combines images that were built separately into one multi-platform image.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::spec::platform::Platform;

use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::image::Image;
use crate::oci::reference::Reference;
use crate::registry::RegistryCredentials;
use crate::store::{ImageStore, Inner, assemble};

impl ImageStore {
    /// Creates the local multi-platform image `name` and returns the digest of its index. Each of
    /// `sources` contributes one platform, and is pulled unless it was created on this node.
    ///
    /// # Errors
    ///
    /// Fails if a source cannot be pulled, there are fewer than two, or a platform is repeated.
    pub async fn create_index(
        &self,
        name: &Reference,
        sources: &[Reference],
        credentials: &RegistryCredentials,
    ) -> Result<Digest, ImageError> {
        if name.digest().is_some() {
            return Err(ImageError::TagRequired(name.clone()));
        }

        let mut images = Vec::new();
        for source in sources {
            let image = self.index_source(source, credentials).await?;
            self.authorize(&image.id, &source.familiar(), credentials).await?;
            images.push(image);
        }

        let platforms: Vec<Platform> = images.iter().map(|image| image.platform.clone()).collect();
        let has_duplicates = BTreeSet::from_iter(&platforms).len() < platforms.len();
        if has_duplicates || platforms.len() < 2 {
            return Err(ImageError::IndexPlatforms(platforms));
        }

        let native =
            platforms.iter().position(|platform| Platform::host().rank(platform).is_some());
        let tag = name.clone();
        let tagged = images[native.unwrap_or(0)].id.clone();
        let is_admin = credentials.reader.is_none();

        let create = move |store: &Arc<Inner>| {
            let bundles = images.iter().map(|image| store.bundle(&image.id, None));
            let bundles = bundles.collect::<Result<Vec<_>, _>>()?;
            let entries = bundles.iter().zip(platforms).map(|(bundle, platform)| {
                (bundle.manifest.0.clone(), bundle.manifest.1.clone(), platform)
            });
            let list = assemble::index(&entries.collect::<Vec<_>>());
            store.store_manifests(&bundles, Some(&list))?;

            store.add(|index| {
                if !index.images.contains_key(&tagged) {
                    return Err(ImageError::NotFound(tagged.to_string()));
                }
                index.name(&tag, tagged, Some(list.0.clone()));
                if is_admin {
                    index.hand_over(&tag);
                }
                Ok(list.0)
            })
        };
        self.blocking(&name.familiar(), create).await
    }

    async fn index_source(
        &self,
        source: &Reference,
        credentials: &RegistryCredentials,
    ) -> Result<Image, ImageError> {
        if self.inner.catalog.current().is_created_locally(source) {
            let image = self.resolve(&source.to_string()).await?;
            return image.ok_or_else(|| ImageError::NotFound(source.familiar()));
        }
        match self.pull(source, &Platform::host(), credentials, |_| ()).await {
            // BuildKit wraps a single image in an index in order to attach attestations.
            Err(ImageError::NoPlatform { available, .. }) if available.len() == 1 => {
                self.pull(source, &available[0], credentials, |_| ()).await
            }
            pulled => pulled,
        }
    }
}
