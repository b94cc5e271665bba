//! Parses registry request paths (distribution-spec 1.1, "Endpoints").

use shoal_image::{Digest, Reference};
use shoal_proto::spec::image_name::CLUSTER;

use super::error::RegistryError;

/// A registry endpoint. The first field of a variant is the repository name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Route {
    Root,
    /// The repository list. A Docker extension that is not in the specification.
    Catalog,
    Tags(String),
    Manifest(String, ManifestRef),
    Blob(String, Digest),
    Uploads(String),
    /// An upload session, with its ID.
    Upload(String, String),
    Referrers(String, Digest),
}

/// A manifest reference: a tag or a digest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ManifestRef {
    Tag(String),
    Digest(Digest),
}

impl Route {
    /// Returns whether the endpoint lists names that the client does not already know.
    pub(super) fn is_list(&self) -> bool {
        matches!(self, Self::Catalog | Self::Tags(_))
    }

    pub(super) fn parse(path: &str) -> Result<Self, RegistryError> {
        let not_found = || RegistryError::Path(path.chars().take(200).collect());
        let rest = path.strip_prefix("/v2").filter(|rest| rest.is_empty() || rest.starts_with('/'));
        let rest = rest.ok_or_else(not_found)?;
        // Some clients percent-encode the colon in a digest.
        let rest = rest.replace("%3A", ":").replace("%3a", ":");
        let parts: Vec<&str> = rest.trim_start_matches('/').split('/').collect();
        Ok(match parts.as_slice() {
            [""] => Self::Root,
            ["_catalog"] => Self::Catalog,
            [name @ .., "tags", "list"] => Self::Tags(repository(name)?),
            [name @ .., "blobs", "uploads"] | [name @ .., "blobs", "uploads", ""] => {
                Self::Uploads(repository(name)?)
            }
            [name @ .., "blobs", "uploads", id] => {
                Self::Upload(repository(name)?, (*id).to_owned())
            }
            [name @ .., "blobs", digest] => Self::Blob(repository(name)?, digest.parse()?),
            [name @ .., "referrers", digest] => Self::Referrers(repository(name)?, digest.parse()?),
            [name @ .., "manifests", version] => {
                let name = repository(name)?;
                let version = match version.contains(':') {
                    true => ManifestRef::Digest(version.parse()?),
                    false => ManifestRef::Tag(tag(&name, version)?),
                };
                Self::Manifest(name, version)
            }
            _ => return Err(not_found()),
        })
    }
}

/// Joins and validates a repository name by the rules for image references.
fn repository(parts: &[&str]) -> Result<String, RegistryError> {
    let name = parts.join("/");
    let reference: Reference = format!("{CLUSTER}/{name}:x").parse()?;
    Ok(reference.repository().to_owned())
}

/// Validates a tag by the rules for image references.
fn tag(repository: &str, tag: &str) -> Result<String, RegistryError> {
    let _reference: Reference = format!("{CLUSTER}/{repository}:{tag}").parse()?;
    Ok(tag.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIGEST: &str = "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

    #[test]
    fn parses_endpoint_paths() {
        let digest: Digest = DIGEST.parse().unwrap();
        let (name, text) = (|| "team/app".to_owned(), str::to_owned);
        for (path, route) in [
            ("/v2/", Route::Root),
            ("/v2", Route::Root),
            ("/v2/_catalog", Route::Catalog),
            ("/v2/team/app/tags/list", Route::Tags(name())),
            ("/v2/team/app/manifests/1.0", Route::Manifest(name(), ManifestRef::Tag(text("1.0")))),
            (
                format!("/v2/team/app/manifests/{}", DIGEST.replace(':', "%3A")).as_str(),
                Route::Manifest(name(), ManifestRef::Digest(digest.clone())),
            ),
            (format!("/v2/team/app/blobs/{DIGEST}").as_str(), Route::Blob(name(), digest.clone())),
            ("/v2/team/app/blobs/uploads/", Route::Uploads(name())),
            ("/v2/team/app/blobs/uploads/a.b", Route::Upload(name(), text("a.b"))),
            (format!("/v2/team/app/referrers/{DIGEST}").as_str(), Route::Referrers(name(), digest)),
        ] {
            assert_eq!(Route::parse(path).unwrap(), route, "{path}");
        }
    }

    #[test]
    fn rejects_invalid_paths() {
        for path in [
            "/",
            "/v1/",
            "/v2x/tags/list",
            "/v2/app",
            "/v2/App/tags/list",
            "/v2//tags/list",
            "/v2/a/../b/tags/list",
            "/v2/app/blobs/sha256:../../etc/passwd",
            "/v2/app/blobs/sha256:abc",
            "/v2/app/manifests/-x",
            "/v2/app@sha256:0/manifests/x",
        ] {
            assert!(Route::parse(path).is_err(), "{path}");
        }
    }
}
