//! Validates an admin's choice of the Git repository from which nodes fetch templates.

use shoal_proto::git_url::{GitScheme, GitUrl, GitUrlError};
use shoal_proto::v1::TemplateCatalog;

const MAX_REFERENCE_LEN: usize = 255;

/// A catalog that cannot be chosen.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)] // the messages describe the variants
pub enum CatalogError {
    #[error(transparent)]
    Url(#[from] GitUrlError),
    #[error("a template catalog is fetched without credentials; use its HTTPS URL")]
    Ssh,
    #[error("invalid reference of the template catalog: expected a commit ID, a branch or a tag")]
    Reference,
}

/// Returns the setting to store for `catalog`. An empty URL removes the setting.
///
/// # Errors
/// Fails if the URL or the reference is invalid.
pub fn choose(catalog: &TemplateCatalog) -> Result<Option<TemplateCatalog>, CatalogError> {
    let TemplateCatalog { url, reference } = catalog;
    if url.is_empty() && reference.is_empty() {
        return Ok(None);
    }
    if url.parse::<GitUrl>()?.scheme == GitScheme::Ssh {
        return Err(CatalogError::Ssh);
    }

    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "._-/+".contains(letter);
    if reference.len() > MAX_REFERENCE_LEN || !reference.chars().all(is_plain) {
        return Err(CatalogError::Reference);
    }

    Ok(Some(catalog.clone()))
}
