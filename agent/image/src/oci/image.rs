//! The image types exposed to the rest of the agent.

use std::time::{Duration, SystemTime};

use oci_spec::image::ImageConfiguration;
use shoal_proto::spec::platform::Platform;

use crate::oci::digest::Digest;

/// A complete, verified image on this node.
#[derive(Debug, Clone)]
pub struct Image {
    /// The image ID, which is the digest of its config.
    pub id: Digest,
    /// The image config (OCI image-spec, config.md).
    pub config: ImageConfiguration,
    /// The image's health check, if it defines one.
    pub health_check: Option<HealthCheck>,
    /// The diff IDs of the layers, lowest first.
    pub layers: Vec<Digest>,
    /// The digest of the platform-specific manifest.
    pub manifest_digest: Digest,
    /// The platform that the image runs on.
    pub platform: Platform,
    /// The tags in short form, such as `nginx:latest`.
    pub tags: Vec<String>,
    /// The `NAME@DIGEST` references that it was pulled by. Multi-platform images use the index
    /// digest.
    pub digests: Vec<String>,
    /// The total size of the unpacked layers in bytes.
    pub size: u64,
}

/// An image's health check (Dockerfile reference, "HEALTHCHECK"). Zero values select the defaults.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HealthCheck {
    /// `["NONE"]`, `["CMD", argv...]` or `["CMD-SHELL", line]`.
    pub test: Vec<String>,
    /// Time between checks.
    pub interval: Duration,
    /// Time limit for one check.
    pub timeout: Duration,
    /// Startup period during which failures are not counted.
    pub start_period: Duration,
    /// Time between checks during the start period.
    pub start_interval: Duration,
    /// Consecutive failures needed to report unhealthy.
    pub retries: u32,
}

/// One entry of an image listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageSummary {
    /// The image ID, which is the digest of its config.
    pub id: Digest,
    /// The tags in short form.
    pub tags: Vec<String>,
    /// The `NAME@DIGEST` references that the image was pulled by.
    pub digests: Vec<String>,
    /// The creation time, if the config records it.
    pub created: Option<SystemTime>,
    /// The total size of the unpacked layers in bytes.
    pub size: u64,
    /// The platform that the image runs on.
    pub platform: Platform,
    /// Whether the image was built in the cluster, so that only its stacks may use it.
    pub is_restricted: bool,
}
