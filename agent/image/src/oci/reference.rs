//! Image references, as defined by `distribution/reference`.
//!
//! `nginx` means `docker.io/library/nginx:latest`. A [`Reference`] always has a registry, a
//! repository, and a tag or digest.

use std::fmt;
use std::str::FromStr;

use shoal_proto::spec::image_name::{DOCKER_HUB, split_registry};

use crate::oci::digest::{Digest, DigestError};
use shoal_files::truncate_text::excerpt;

const OFFICIAL: &str = "library/";
const DEFAULT_TAG: &str = "latest";
/// Maximum combined length of the registry and repository.
const MAX_NAME: usize = 255;
const MAX_TAG: usize = 128;

/// A full image name: registry, repository, and a tag or a digest or both.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Reference {
    registry: String,
    repository: String,
    tag: Option<String>,
    digest: Option<Digest>,
}

/// An error returned when parsing an invalid image reference.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum ReferenceError {
    #[error("the image name is empty")]
    Empty,
    #[error("image name {text:?} has upper-case letters in its repository; use lower case")]
    UpperCase { text: String },
    #[error(
        "invalid {part} {value:?} in image name {text:?}: expected [REGISTRY/]NAME[:TAG][@DIGEST]"
    )]
    Part { text: String, part: &'static str, value: String },
    #[error("invalid image name {text:?}: {source}")]
    Digest { text: String, source: DigestError },
    #[error("image name {text:?} is longer than {MAX_NAME} characters")]
    TooLong { text: String },
    #[error("{text:?} is an image id, but an image name is required")]
    Id { text: String },
}

impl Reference {
    /// Returns the registry host with its optional port, such as `docker.io` or `localhost:5000`.
    #[must_use]
    pub fn registry(&self) -> &str {
        &self.registry
    }

    /// Returns the repository, such as `library/nginx`.
    #[must_use]
    pub fn repository(&self) -> &str {
        &self.repository
    }

    /// Returns the tag, which is `latest` if neither a tag nor a digest was given.
    #[must_use]
    pub fn tag(&self) -> Option<&str> {
        self.tag.as_deref()
    }

    /// Returns the digest that the reference is pinned to, if any.
    #[must_use]
    pub fn digest(&self) -> Option<&Digest> {
        self.digest.as_ref()
    }

    /// Returns the registry and repository, such as `docker.io/library/nginx`.
    #[must_use]
    pub fn name(&self) -> String {
        format!("{}/{}", self.registry, self.repository)
    }

    /// Returns a reference to `digest` in the same repository, without a tag.
    #[must_use]
    pub fn with_digest(&self, digest: Digest) -> Self {
        Self { tag: None, digest: Some(digest), ..self.clone() }
    }

    /// Returns the reference without its digest, or `None` if it has no tag.
    #[must_use]
    pub fn without_digest(&self) -> Option<Self> {
        self.tag.is_some().then(|| Self { digest: None, ..self.clone() })
    }

    /// Returns the short form, such as `nginx:latest`, which omits `docker.io/library/`.
    #[must_use]
    pub fn familiar(&self) -> String {
        let mut text = match (self.registry.as_str(), self.repository.strip_prefix(OFFICIAL)) {
            (DOCKER_HUB, Some(short)) if !short.contains('/') => short.to_owned(),
            // Omit `docker.io` unless the first component would then parse as a registry.
            (DOCKER_HUB, _) if split_registry(&self.repository).0 == DOCKER_HUB => {
                self.repository.clone()
            }
            _ => self.name(),
        };
        self.push_version(&mut text);
        text
    }

    fn push_version(&self, text: &mut String) {
        if let Some(tag) = &self.tag {
            text.push(':');
            text.push_str(tag);
        }
        if let Some(digest) = &self.digest {
            text.push('@');
            text.push_str(digest.as_str());
        }
    }
}

impl FromStr for Reference {
    type Err = ReferenceError;

    fn from_str(text: &str) -> Result<Self, ReferenceError> {
        if text.is_empty() {
            return Err(ReferenceError::Empty);
        }
        if text.len() == 64 && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f')) {
            return Err(ReferenceError::Id { text: excerpt(text) });
        }

        let invalid = |part, value: &str| ReferenceError::Part {
            text: excerpt(text),
            part,
            value: excerpt(value),
        };
        let (rest, digest) = match text.split_once('@') {
            None => (text, None),
            Some((rest, digest)) => {
                let digest = digest
                    .parse()
                    .map_err(|source| ReferenceError::Digest { text: excerpt(text), source })?;
                (rest, Some(digest))
            }
        };

        // A colon after the last slash starts the tag. An earlier colon starts the port.
        let slash = rest.rfind('/').map_or(0, |at| at + 1);
        let (name, tag) = match rest[slash..].find(':') {
            None => (rest, None),
            Some(colon) => (&rest[..slash + colon], Some(&rest[slash + colon + 1..])),
        };
        if let Some(tag) = tag.filter(|tag| !is_tag(tag)) {
            return Err(invalid("tag", tag));
        }

        let (registry, repository) = split_registry(name);
        if !is_registry(registry) {
            return Err(invalid("registry", registry));
        }
        if repository.bytes().any(|b| b.is_ascii_uppercase()) {
            return Err(ReferenceError::UpperCase { text: excerpt(text) });
        }
        if !repository.split('/').all(is_component) {
            return Err(invalid("repository", repository));
        }

        let official = registry == DOCKER_HUB && !repository.contains('/');
        let repository = format!("{}{repository}", if official { OFFICIAL } else { "" });
        if registry.len() + 1 + repository.len() > MAX_NAME {
            return Err(ReferenceError::TooLong { text: excerpt(text) });
        }

        let tag = match (tag, &digest) {
            (None, None) => Some(DEFAULT_TAG.to_owned()),
            (tag, _) => tag.map(str::to_owned),
        };
        Ok(Self { registry: registry.to_owned(), repository, tag, digest })
    }
}

fn is_tag(tag: &str) -> bool {
    let word = |b: u8| b.is_ascii_alphanumeric() || b == b'_';
    tag.len() <= MAX_TAG
        && tag.bytes().next().is_some_and(word)
        && tag.bytes().all(|b| word(b) || matches!(b, b'.' | b'-'))
}

/// Returns whether `registry` is a host name or a bracketed IPv6 address, with an optional port.
fn is_registry(registry: &str) -> bool {
    let is_port =
        |port: &str| port.bytes().all(|b| b.is_ascii_digit()) && port.parse::<u16>().is_ok();
    if let Some((address, rest)) = registry.strip_prefix('[').and_then(|rest| rest.split_once(']'))
    {
        let has_valid_suffix = rest.is_empty() || rest.strip_prefix(':').is_some_and(is_port);
        return address.parse::<std::net::Ipv6Addr>().is_ok() && has_valid_suffix;
    }

    let (host, port) = match registry.split_once(':') {
        Some((host, port)) => (host, Some(port)),
        None => (registry, None),
    };
    let is_label = |label: &str| {
        let bytes = label.as_bytes();
        bytes.first().is_some_and(u8::is_ascii_alphanumeric)
            && bytes.last().is_some_and(u8::is_ascii_alphanumeric)
            && bytes.iter().all(|b| b.is_ascii_alphanumeric() || *b == b'-')
    };
    host.split('.').all(is_label) && port.is_none_or(is_port)
}

/// Returns whether `component` consists of `[a-z0-9]+` runs joined by one dot, one or two
/// underscores, or dashes.
fn is_component(component: &str) -> bool {
    let bytes = component.as_bytes();
    let word = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    let ends = bytes.first().copied().is_some_and(word) && bytes.last().copied().is_some_and(word);
    ends && bytes.split(|b| word(*b)).all(|between| {
        matches!(between, b"" | b"." | b"_" | b"__") || between.iter().all(|b| *b == b'-')
    })
}

impl fmt::Display for Reference {
    /// Formats the fully qualified reference, which parses back to the same value.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = self.name();
        self.push_version(&mut text);
        f.pad(&text)
    }
}

#[cfg(test)]
mod tests;
