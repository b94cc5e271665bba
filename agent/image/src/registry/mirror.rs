//! Mirrors of registries.

use std::fmt;
use std::str::FromStr;

use crate::oci::reference::Reference;

/// A place that has what a registry has: `mirror.lan:5000`, or with repositories below a name of its own
/// `mirror.lan/hub`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mirror {
    host: String,
    /// Empty: repositories are called as at the registry.
    prefix: String,
    /// What a tag means it says as well, and not only what a digest is of.
    knows_tags: bool,
}

/// Not a mirror.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "mirror {0:?} is not HOST[:PORT][/NAME]; without a scheme: whether it has TLS, its own settings say"
)]
pub struct MirrorError(String);

impl Mirror {
    /// The same for one that is not asked what a tag means: it may go by what that was.
    #[must_use]
    pub fn without_tags(self) -> Self {
        Self { knows_tags: false, ..self }
    }

    pub(super) fn knows_tags(&self) -> bool {
        self.knows_tags
    }

    pub(super) fn host(&self) -> &str {
        &self.host
    }

    /// What a repository is called there.
    pub(super) fn repository(&self, name: &str) -> String {
        if self.prefix.is_empty() { name.to_owned() } else { format!("{}/{name}", self.prefix) }
    }
}

impl FromStr for Mirror {
    type Err = MirrorError;

    fn from_str(text: &str) -> Result<Self, MirrorError> {
        let wrong = || MirrorError(text.to_owned());
        let (host, prefix) = text.split_once('/').unwrap_or((text, ""));
        let name = if prefix.is_empty() { "image" } else { prefix };
        // Both have the form that they have in images' names.
        let reference: Reference = format!("{host}/{name}").parse().map_err(|_| wrong())?;
        let is_plain = reference.tag() == Some("latest") && !name.contains([':', '@']);
        match reference.registry() == host && is_plain && !text.ends_with('/') {
            true => Ok(Self { host: host.to_owned(), prefix: prefix.to_owned(), knows_tags: true }),
            false => Err(wrong()),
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
    fn a_mirror_may_have_repositories_below_a_name() {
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
        for wrong in [
            "",
            "mirror",
            "https://mirror.lan",
            "mirror.lan/",
            "mirror.lan/hub:1",
            "mirror.lan/Hub",
        ] {
            assert!(wrong.parse::<Mirror>().is_err(), "{wrong}");
        }
    }
}
