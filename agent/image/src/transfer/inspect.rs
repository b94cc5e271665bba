//! Describes an image without pulling it.

use shoal_proto::spec::image_name::DOCKER_HUB;
use shoal_proto::v1::InspectRemoteImageResponse;

use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::manifest::{self, Document};
use crate::oci::reference::Reference;
use crate::registry::{RegistryCredentials, RegistryError};
use crate::store::ImageStore;
use crate::transfer::source_chain::SourceChain;

impl ImageStore {
    /// Returns the descriptor and platforms that the registry has for `reference`.
    ///
    /// # Errors
    ///
    /// Fails if the registry is unreachable, denies access or lacks the image.
    pub async fn inspect_remote(
        &self,
        reference: &Reference,
        credentials: &RegistryCredentials,
    ) -> Result<InspectRemoteImageResponse, ImageError> {
        if self.shadows_official_image(reference) {
            let reference = reference.clone();
            let host = DOCKER_HUB.to_owned();
            return Err(RegistryError::NotFound { reference, host }.into());
        }
        let digest = self.resolve_remote(reference, credentials).await?;
        self.inspect_digest(reference, &digest, credentials).await
    }

    /// Returns the descriptor and platforms of the manifest or index `digest`. It is read from this
    /// node, its peers or the registry of `reference`.
    ///
    /// # Errors
    ///
    /// Fails if no source provides the document, or if it is invalid.
    pub async fn inspect_digest(
        &self,
        reference: &Reference,
        digest: &Digest,
        credentials: &RegistryCredentials,
    ) -> Result<InspectRemoteImageResponse, ImageError> {
        let image = reference.familiar();
        let chain = SourceChain::new(&self.inner, reference, credentials);
        let top = chain.document(Err(digest)).await?;
        let invalid = |what, source| ImageError::Manifest { image: image.clone(), what, source };
        let document = manifest::read(top.content_type.as_deref(), &top.bytes);

        let platforms = match document.map_err(|error| invalid("manifest", error))? {
            Document::Index(index) => index.platforms(),
            Document::Manifest(own) => {
                chain.set_manifest(digest);
                let config = manifest::read_config(&chain.config(&own.config).await?.0);
                let (config, _) = config.map_err(|error| invalid("configuration", error))?;
                manifest::platform_of(&config).into_iter().collect()
            }
        };

        Ok(InspectRemoteImageResponse {
            digest: digest.to_string(),
            media_type: manifest::media_type(&top.bytes).to_owned(),
            size_bytes: top.bytes.len() as u64,
            volumes: Vec::new(),
            platforms: platforms.into_iter().map(Into::into).collect(),
        })
    }
}
