//! Parses and validates manifests and indexes, and selects a platform. Does no I/O.
//!
//! Supports OCI image-spec 1.1 and Docker schema 2, which differ only in media types.

use std::time::Duration;

use oci_spec::image::{Arch, Descriptor, ImageConfiguration, ImageIndex, ImageManifest};
use shoal_files::MAX_PATH;
use shoal_files::truncate_text::excerpt;
use shoal_proto::spec::platform::Platform;

use crate::oci::digest::{Digest, DigestError};
use crate::oci::image::HealthCheck;
use crate::oci::json;

pub(crate) const OCI_INDEX: &str = "application/vnd.oci.image.index.v1+json";
pub(crate) const OCI_MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const OCI_CONFIG: &str = "application/vnd.oci.image.config.v1+json";
const DOCKER_LIST: &str = "application/vnd.docker.distribution.manifest.list.v2+json";
const DOCKER_MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";
const DOCKER_CONFIG: &str = "application/vnd.docker.container.image.v1+json";

/// The media types for the `Accept` header, in order of preference.
pub(crate) const ACCEPT: [&str; 4] = [OCI_INDEX, OCI_MANIFEST, DOCKER_LIST, DOCKER_MANIFEST];

/// Maximum size in bytes of a manifest, index or config, as in containerd and the distribution-spec
/// ("Pushing Manifests").
pub(crate) const MAX_DOCUMENT: u64 = 4 << 20;

/// Maximum number of layers per image, as in Docker. Their paths must fit in the single page of
/// options that mount(2) accepts.
pub(crate) const MAX_LAYERS: usize = 127;

/// Maximum number of volumes that an image may declare. Each costs every container a directory and
/// a mount.
const MAX_VOLUMES: usize = 1000;
/// Maximum length in bytes of a timestamp, signal name or platform.
const MAX_SHORT_FIELD_LEN: usize = 255;

/// An error in a manifest, index or image config.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum ManifestError {
    #[error("document is not valid: {0}")]
    Json(String),
    #[error("document has {count} {what}, but the limit is {limit}")]
    TooMany { what: &'static str, count: usize, limit: usize },
    #[error(
        "unsupported schema version {0}: only version 2 is supported; push the image again with \
         a current tool"
    )]
    Schema(u64),
    #[error("document has the fields of both an index and a manifest")]
    Ambiguous,
    #[error("media type {0:?} is neither a manifest nor an index")]
    Type(String),
    #[error("artifact type {0:?} is not a container image")]
    NotAnImage(String),
    #[error("the manifest has {layers} layers but the configuration has {diff_ids}")]
    Layers { layers: usize, diff_ids: usize },
    #[error(transparent)]
    Digest(#[from] DigestError),
}

/// A blob referenced by a manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Blob {
    pub(crate) digest: Digest,
    pub(crate) size: u64,
}

/// An image manifest: the config and the layers, lowest first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Manifest {
    pub(crate) config: Blob,
    pub(crate) layers: Vec<Blob>,
}

/// An image index with one manifest per platform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Index {
    manifests: Vec<(Option<Platform>, Blob)>,
}

/// A manifest or an index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Document {
    Index(Index),
    Manifest(Manifest),
}

/// Parses a manifest or index. The kind is determined by `mediaType`, then `content_type`, then the
/// fields present. A document with the fields of both is rejected (CVE-2021-41190).
pub(crate) fn read(content_type: Option<&str>, bytes: &[u8]) -> Result<Document, ManifestError> {
    let value: serde_json::Value = json::read(bytes).map_err(json)?;
    match value.get("schemaVersion").and_then(serde_json::Value::as_u64) {
        Some(2) | None => {}
        Some(other) => return Err(ManifestError::Schema(other)),
    }

    let has_index_fields = value.get("manifests").is_some();
    let has_layers = value.get("layers").is_some();
    if has_index_fields && (has_layers || value.get("config").is_some()) {
        return Err(ManifestError::Ambiguous);
    }

    let declared = value.get("mediaType").and_then(serde_json::Value::as_str);
    let sent = content_type.map(|text| text.split(';').next().unwrap_or_default().trim());
    let is_supported = |text: &&str| ACCEPT.contains(text);
    match declared.or(sent.filter(is_supported)) {
        Some(OCI_INDEX | DOCKER_LIST) => read_index(value),
        Some(OCI_MANIFEST | DOCKER_MANIFEST) => read_manifest(value),
        Some(other) => Err(ManifestError::Type(excerpt(other))),
        None if has_index_fields => read_index(value),
        None if has_layers => read_manifest(value),
        None => Err(ManifestError::Type(excerpt(sent.unwrap_or("unknown")))),
    }
}

/// Returns the media type of a stored manifest or index, defaulting to an OCI manifest.
pub(crate) fn media_type(bytes: &[u8]) -> &'static str {
    let value: serde_json::Value = json::read(bytes).unwrap_or_default();
    match value.get("mediaType").and_then(serde_json::Value::as_str) {
        Some(DOCKER_MANIFEST) => DOCKER_MANIFEST,
        Some(DOCKER_LIST) => DOCKER_LIST,
        Some(OCI_INDEX) => OCI_INDEX,
        _ => OCI_MANIFEST,
    }
}

fn read_index(value: serde_json::Value) -> Result<Document, ManifestError> {
    let index: ImageIndex = serde_json::from_value(value).map_err(json)?;
    let manifests = index
        .manifests()
        .iter()
        .filter(|entry| ACCEPT.contains(&entry.media_type().as_ref()))
        .map(|entry| {
            let platform = entry.platform().as_ref().map(|platform| {
                let architecture = platform.architecture().to_string();
                let variant = platform.variant().as_deref();
                Platform::new(&platform.os().to_string(), &architecture, variant)
            });
            Ok((platform, blob(entry)?))
        })
        .collect::<Result<_, ManifestError>>()?;
    Ok(Document::Index(Index { manifests }))
}

fn read_manifest(value: serde_json::Value) -> Result<Document, ManifestError> {
    let manifest: ImageManifest = serde_json::from_value(value).map_err(json)?;
    let kind = manifest.config().media_type().as_ref();
    if !matches!(kind, OCI_CONFIG | DOCKER_CONFIG) {
        let artifact = manifest.artifact_type().as_ref().map_or(kind, AsRef::as_ref);
        return Err(ManifestError::NotAnImage(excerpt(artifact)));
    }
    check_limit("layers", manifest.layers().len(), MAX_LAYERS)?;
    let layers = manifest.layers().iter().map(blob).collect::<Result<_, _>>()?;
    Ok(Document::Manifest(Manifest { config: blob(manifest.config())?, layers }))
}

impl Index {
    /// Returns the digests of the listed manifests.
    pub(crate) fn digests(&self) -> impl Iterator<Item = &Digest> {
        self.manifests.iter().map(|(_, blob)| &blob.digest)
    }

    /// Returns the digests of the listed manifests, excluding attestation manifests.
    pub(crate) fn image_digests(&self) -> impl Iterator<Item = &Digest> {
        let is_image = |platform: &Option<Platform>| {
            platform.as_ref().is_none_or(|platform| platform.os != "unknown")
        };
        self.manifests
            .iter()
            .filter(move |(platform, _)| is_image(platform))
            .map(|(_, blob)| &blob.digest)
    }

    /// Returns the manifest that best matches `wanted`. Ties go to the first entry, and an entry
    /// without a platform is the last resort.
    pub(crate) fn choose(&self, wanted: &Platform) -> Option<&Blob> {
        let rank = |platform: &Option<Platform>| match platform {
            Some(platform) => wanted.rank(platform),
            None => Some(u8::MAX),
        };
        let ranked =
            self.manifests.iter().filter_map(|(platform, blob)| Some((rank(platform)?, blob)));
        ranked.min_by_key(|(rank, _)| *rank).map(|(_, blob)| blob)
    }

    /// Returns the manifest for this host. Without a match for the baseline platform, falls back to
    /// the lowest CPU level of the same architecture, and then to its 32-bit mode.
    pub(crate) fn choose_for_host(&self) -> Option<&Blob> {
        self.choose_for_node(&Platform::host())
    }

    /// Returns what [`Self::choose_for_host`] returns on a node with the platform `host`.
    pub(crate) fn choose_for_node(&self, host: &Platform) -> Option<&Blob> {
        self.choose(host).or_else(|| {
            let offered = self.platforms();
            let level = offered.iter().find(|platform| platform.rank(host).is_some());
            self.choose(level.or_else(|| offered.iter().find(|platform| host.runs(platform)))?)
        })
    }

    /// Returns the available platforms, excluding attestation manifests.
    pub(crate) fn platforms(&self) -> Vec<Platform> {
        let mut platforms: Vec<_> = self
            .manifests
            .iter()
            .filter_map(|(platform, _)| platform.clone())
            .filter(|platform| platform.os != "unknown")
            .collect();
        platforms.sort();
        platforms.dedup();
        platforms
    }
}

/// Parses and validates an image config, sorting its ports and volumes. Also returns the layers'
/// diff IDs.
pub(crate) fn read_config(
    bytes: &[u8],
) -> Result<(ImageConfiguration, Vec<Digest>), ManifestError> {
    check_limit("bytes", bytes.len(), MAX_DOCUMENT as usize)?;
    let document = super::config_json::read(bytes).map_err(json)?;
    let mut config: ImageConfiguration = serde_json::from_value(document).map_err(json)?;
    check_lengths(&config)?;
    check_limit("layers", config.rootfs().diff_ids().len(), MAX_LAYERS)?;

    let volumes =
        config.config().as_ref().and_then(|run| run.volumes().as_ref()).map_or(0, Vec::len);
    check_limit("volumes", volumes, MAX_VOLUMES)?;
    let diff_ids =
        config.rootfs().diff_ids().iter().map(|id| id.parse()).collect::<Result<_, _>>()?;

    // oci-spec reads these JSON maps through a hash map, so their order is random.
    let sorted = |list: &Option<Vec<String>>| {
        let mut list = list.clone();
        list.iter_mut().for_each(|list| list.sort());
        list
    };
    if let Some(mut run) = config.config().clone() {
        run.set_exposed_ports(sorted(run.exposed_ports()));
        run.set_volumes(sorted(run.volumes()));
        config.set_config(Some(run));
    }
    Ok((config, diff_ids))
}

/// Extracts the health check from an image config. It is a Docker extension that the OCI types
/// omit. Returns `None` if it is absent or malformed.
#[must_use]
pub fn read_health_check(bytes: &[u8]) -> Option<HealthCheck> {
    #[derive(serde::Deserialize)]
    struct Outer {
        config: Option<Inner>,
    }

    #[derive(serde::Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Inner {
        healthcheck: Option<Check>,
        shell: Option<Vec<String>>,
    }

    // Times are in nanoseconds.
    #[derive(serde::Deserialize)]
    #[serde(rename_all = "PascalCase", default)]
    #[derive(Default)]
    struct Check {
        test: Vec<String>,
        interval: u64,
        timeout: u64,
        start_period: u64,
        start_interval: u64,
        retries: u32,
    }

    let outer: Outer = serde_json::from_value(super::config_json::read(bytes).ok()?).ok()?;
    let config = outer.config?;
    let check = config.healthcheck.filter(|check| !check.test.is_empty())?;

    let mut test = check.test;
    // Run a shell-form check with the image's SHELL, if it sets one.
    let shell = config.shell.filter(|shell| !shell.is_empty() && test[0] == "CMD-SHELL");
    if let Some(shell) = shell {
        test.splice(..1, [vec!["CMD".to_owned()], shell].concat());
    }

    Some(HealthCheck {
        test,
        interval: Duration::from_nanos(check.interval),
        timeout: Duration::from_nanos(check.timeout),
        start_period: Duration::from_nanos(check.start_period),
        start_interval: Duration::from_nanos(check.start_interval),
        retries: check.retries,
    })
}

/// Returns the platform of an image config, if it specifies one.
pub(crate) fn platform_of(config: &ImageConfiguration) -> Option<Platform> {
    let os = config.os().to_string();
    let architecture = config.architecture();
    let named = !os.is_empty() && !matches!(architecture, Arch::Other(name) if name.is_empty());
    named.then(|| Platform::new(&os, &architecture.to_string(), config.variant().as_deref()))
}

fn blob(descriptor: &Descriptor) -> Result<Blob, ManifestError> {
    let digest = descriptor.digest().to_string().parse()?;
    Ok(Blob { digest, size: descriptor.size() })
}

fn json(error: impl ToString) -> ManifestError {
    ManifestError::Json(excerpt(&error.to_string()))
}

/// Limits fields that are normally short, because they are cloned for every build step, mount and
/// list row.
fn check_lengths(config: &ImageConfiguration) -> Result<(), ManifestError> {
    let length = |text: &Option<String>| text.as_ref().map_or(0, String::len);
    let steps = config.history().iter().flatten().map(|step| step.created());
    for time in steps.chain([config.created()]) {
        check_limit("bytes in a timestamp", length(time), MAX_SHORT_FIELD_LEN)?;
    }
    let platform = format!("{}{}", config.os(), config.architecture());
    check_limit(
        "bytes in its platform",
        platform.len() + length(config.variant()),
        MAX_SHORT_FIELD_LEN,
    )?;
    let Some(run) = config.config() else { return Ok(()) };
    check_limit("bytes in its stop signal", length(run.stop_signal()), MAX_SHORT_FIELD_LEN)?;
    check_limit("bytes in its user", length(run.user()), MAX_PATH)?;
    check_limit("bytes in its working directory", length(run.working_dir()), MAX_PATH)
}

fn check_limit(what: &'static str, count: usize, limit: usize) -> Result<(), ManifestError> {
    if count > limit { Err(ManifestError::TooMany { what, count, limit }) } else { Ok(()) }
}

#[cfg(test)]
mod tests;
