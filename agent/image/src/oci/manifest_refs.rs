//! Extracts the references from any manifest that a registry stores: an image, an index or an
//! artifact (OCI image-spec 1.1, manifest.md and image-index.md). Does no I/O.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::oci::digest::Digest;
use crate::oci::json;
use crate::oci::manifest::{ManifestError, OCI_INDEX, OCI_MANIFEST};
use shoal_files::truncate_text::excerpt;

/// The references and metadata that a registry needs from a manifest.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ManifestRefs {
    /// The manifest's media type.
    pub media_type: String,
    /// The artifact type, such as a signature. Falls back to the config's media type.
    pub artifact_type: Option<String>,
    /// The referenced config and layer blobs.
    pub blobs: Vec<Digest>,
    /// The referenced child manifests.
    pub manifests: Vec<Digest>,
    /// The subject manifest, such as the image that a signature applies to.
    pub subject: Option<Digest>,
    /// The manifest's annotations.
    pub annotations: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Fields {
    schema_version: Option<u64>,
    media_type: Option<String>,
    artifact_type: Option<String>,
    config: Option<Descriptor>,
    layers: Option<Vec<Descriptor>>,
    manifests: Option<Vec<Descriptor>>,
    subject: Option<Descriptor>,
    annotations: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Descriptor {
    media_type: Option<String>,
    digest: Digest,
    urls: Option<Vec<String>>,
}

impl ManifestRefs {
    /// Parses a manifest that was uploaded with `content_type`.
    ///
    /// # Errors
    ///
    /// Fails if the document is not a manifest, uses an old schema, or has an ambiguous type
    /// (CVE-2021-41190).
    pub fn read(content_type: Option<&str>, bytes: &[u8]) -> Result<Self, ManifestError> {
        let fields: Fields =
            json::read(bytes).map_err(|error| ManifestError::Json(excerpt(&error.to_string())))?;
        if let Some(other) = fields.schema_version.filter(|version| *version != 2) {
            return Err(ManifestError::Schema(other));
        }

        let is_index = fields.manifests.is_some();
        if is_index && (fields.layers.is_some() || fields.config.is_some()) {
            return Err(ManifestError::Ambiguous);
        }

        let sent = content_type.map(|text| text.split(';').next().unwrap_or_default().trim());
        let declared = fields.media_type.filter(|declared| !declared.is_empty());
        if let (Some(declared), Some(sent)) = (&declared, sent)
            && declared != sent
        {
            return Err(ManifestError::Type(excerpt(sent)));
        }
        if !is_index && fields.config.is_none() {
            return Err(ManifestError::Type(excerpt(sent.unwrap_or("unknown"))));
        }

        let fallback = if is_index { OCI_INDEX } else { OCI_MANIFEST };
        let media_type =
            declared.or(sent.map(str::to_owned)).unwrap_or_else(|| fallback.to_owned());
        // Without `artifactType`, use the config's media type (distribution-spec, "Listing
        // Referrers").
        let kind = fields.config.as_ref().and_then(|config| config.media_type.clone());
        let artifact_type = fields.artifact_type.filter(|name| !name.is_empty()).or(kind);

        // Foreign layers, which have URLs, are not stored in the registry.
        let is_local = |descriptor: &Descriptor| descriptor.urls.as_ref().is_none_or(Vec::is_empty);
        let layers = fields.layers.into_iter().flatten();
        let blobs = fields.config.into_iter().chain(layers).filter(is_local);
        let manifests = fields.manifests.into_iter().flatten();
        Ok(Self {
            media_type,
            artifact_type,
            blobs: blobs.map(|blob| blob.digest).collect(),
            manifests: manifests.map(|manifest| manifest.digest).collect(),
            subject: fields.subject.map(|subject| subject.digest),
            annotations: fields.annotations.unwrap_or_default(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(letter: char) -> String {
        format!("sha256:{}", String::from(letter).repeat(64))
    }

    #[test]
    fn extracts_references_from_manifest_and_index() {
        let text = format!(
            r#"{{"schemaVersion":2,"config":{{"mediaType":"text/x","digest":"{}","size":2}},
                "layers":[{{"digest":"{}","size":1}},{{"digest":"{}","size":1,"urls":["http://a/"]}}],
                "subject":{{"digest":"{}","size":1}},"annotations":{{"a":"b"}}}}"#,
            digest('a'),
            digest('b'),
            digest('c'),
            digest('d'),
        );
        let refs =
            ManifestRefs::read(Some(&format!("{OCI_MANIFEST}; x=y")), text.as_bytes()).unwrap();
        let blobs: Vec<&str> = refs.blobs.iter().map(Digest::as_str).collect();
        assert_eq!(blobs, [digest('a'), digest('b')]);
        assert_eq!(refs.subject.unwrap().as_str(), digest('d'));
        assert_eq!(refs.artifact_type.as_deref(), Some("text/x"));
        assert_eq!((refs.media_type.as_str(), refs.annotations.len()), (OCI_MANIFEST, 1));
        let index =
            format!(r#"{{"schemaVersion":2,"manifests":[{{"digest":"{}"}}]}}"#, digest('e'));
        let refs = ManifestRefs::read(None, index.as_bytes()).unwrap();
        assert_eq!((refs.media_type.as_str(), refs.manifests.len()), (OCI_INDEX, 1));
    }

    #[test]
    fn rejects_invalid_and_ambiguous_manifests() {
        for (sent, text) in [
            (None, "{}"),
            (None, "[]"),
            (None, r#"{"schemaVersion":1,"manifests":[]}"#),
            (None, r#"{"manifests":[],"layers":[]}"#),
            (Some(OCI_MANIFEST), r#"{"mediaType":"other","manifests":[]}"#),
            (None, r#"{"manifests":[{"digest":"sha256:../../x"}]}"#),
        ] {
            assert!(ManifestRefs::read(sent, text.as_bytes()).is_err(), "{text}");
        }
    }
}
