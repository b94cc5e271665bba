//! Registry mirrors.

use std::fmt;
use std::str::FromStr;

use crate::oci::reference::Reference;

/// A registry mirror, such as `mirror.lan:5000`, or `mirror.lan/hub` with a repository prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mirror {
    host: String,
    /// The repository prefix. If empty, repositories have the same names as upstream.
    prefix: String,
    /// Whether the mirror is used to resolve tags as well as to fetch by digest.
    resolves_tags: bool,
}

/// An error returned when parsing an invalid mirror address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid mirror {0:?}: expected HOST[:PORT][/NAME] without a scheme; configure TLS in the \
     mirror's own registry settings"
)]
pub struct MirrorError(String);

impl Mirror {
    /// Disables tag resolution on this mirror, whose tags may be stale.
    #[must_use]
    pub fn without_tags(self) -> Self {
        Self { resolves_tags: false, ..self }
    }

    pub(super) fn resolves_tags(&self) -> bool {
        self.resolves_tags
    }

    pub(super) fn host(&self) -> &str {
        &self.host
    }

    /// Returns the name of a repository on this mirror.
    pub(super) fn repository(&self, name: &str) -> String {
        if self.prefix.is_empty() { name.to_owned() } else { format!("{}/{name}", self.prefix) }
    }
}

impl FromStr for Mirror {
    type Err = MirrorError;

    fn from_str(text: &str) -> Result<Self, MirrorError> {
        let invalid = || MirrorError(text.to_owned());
        let (host, prefix) = text.split_once('/').unwrap_or((text, ""));
        let name = if prefix.is_empty() { "image" } else { prefix };
        // Validate the host and prefix by parsing them as an image reference.
        let reference: Reference = format!("{host}/{name}").parse().map_err(|_| invalid())?;
        let is_plain = reference.tag() == Some("latest") && !name.contains([':', '@']);
        match reference.registry() == host && is_plain && !text.ends_with('/') {
            true => {
                Ok(Self { host: host.to_owned(), prefix: prefix.to_owned(), resolves_tags: true })
            }
            false => Err(invalid()),
        }
    }
}

impl fmt::Display for Mirror {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.prefix.as_str() {
            "" => f.write_str(&self.host),
            prefix => write!(f, "{}/{prefix}", self.host),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_mirror_with_optional_prefix() {
        for (text, repository) in [
            ("mirror.lan:5000", "library/app"),
            ("localhost", "library/app"),
            ("mirror.lan/hub", "hub/library/app"),
            ("mirror.lan/team/hub", "team/hub/library/app"),
        ] {
            let mirror: Mirror = text.parse().unwrap();
            assert_eq!(
                (mirror.to_string(), mirror.repository("library/app")),
                (text.to_owned(), repository.to_owned())
            );
        }
        for invalid in [
            "",
            "mirror",
            "https://mirror.lan",
            "mirror.lan/",
            "mirror.lan/hub:1",
            "mirror.lan/Hub",
        ] {
            assert!(invalid.parse::<Mirror>().is_err(), "{invalid}");
        }
    }
}
