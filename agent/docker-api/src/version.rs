//! API versions. Every accepted version gets the same responses.

use std::fmt;

use crate::error::{ApiError, Result};

/// The Docker release that introduced [`ApiVersion::MAX`]. Clients compare it to enable features.
pub(crate) const ENGINE_VERSION: &str = "28.3.0";

/// The major and minor API version of a request, available to handlers as an extension.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ApiVersion(pub(crate) u32, pub(crate) u32);

impl ApiVersion {
    pub(crate) const MIN: Self = Self(1, 24);
    /// Version 1.52 removed fields that widely used clients still read.
    pub(crate) const MAX: Self = Self(1, 51);

    /// Splits `/v1.41/info` into the version and `/info`. An unversioned path means [`Self::MAX`].
    pub(crate) fn split(path: &str) -> Result<(Self, &str)> {
        let prefix = || {
            let rest = path.strip_prefix("/v")?;
            let (version, rest) = rest.split_at(rest.find('/')?);
            let (major, minor) = version.split_once('.')?;
            Some((Self(major.parse().ok()?, minor.parse().ok()?), rest))
        };
        let (version, rest) = prefix().unwrap_or((Self::MAX, path));
        let problem = if version > Self::MAX {
            format!("too new. Maximum supported API version is {}", Self::MAX)
        } else if version < Self::MIN {
            format!("too old. Minimum supported API version is {}", Self::MIN)
        } else {
            return Ok((version, rest));
        };
        Err(ApiError::bad_request(format!("client version {version} is {problem}")))
    }
}

impl fmt::Display for ApiVersion {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}", self.0, self.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_supported_versions_and_unversioned_paths() {
        let split = |path| ApiVersion::split(path).map_err(|error| error.message);
        assert_eq!(split("/v1.24/info?a=/b"), Ok((ApiVersion::MIN, "/info?a=/b")));
        assert_eq!(split("/volumes/a.b"), Ok((ApiVersion::MAX, "/volumes/a.b")));
        assert!(split("/v1.100/info").unwrap_err().contains("1.100 is too new"));
        assert!(split("/v1.3/info").unwrap_err().contains("1.3 is too old"));
    }
}
