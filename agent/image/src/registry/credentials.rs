//! Registry credentials.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use shoal_proto::v1::{ImageOrigin, ImageReader};

/// Credentials for one registry.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs)]
pub enum Credentials {
    /// A username and password.
    Password { username: String, password: String },
    /// An OAuth refresh token issued by the registry's token service (distribution,
    /// docs/spec/auth/oauth.md).
    IdentityToken(String),
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Password { username, .. } => write!(f, "Password({username:?}, …)"),
            Self::IdentityToken(_) => write!(f, "IdentityToken(…)"),
        }
    }
}

/// Where a login comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum LoginSource {
    /// The client has sent it with the request.
    Request,
    /// It is stored with the service (`--with-registry-auth`).
    Service,
    /// It is stored for the cluster (`ctl login --cluster`).
    Cluster,
}

impl fmt::Display for LoginSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Request => "your login",
            Self::Service => "the service's login from --with-registry-auth",
            Self::Cluster => "the cluster's login",
        })
    }
}

/// The logins of each registry, in the order in which they are tried. Each is sent only to its
/// registry and to that registry's token service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct RegistryCredentials {
    by_registry: BTreeMap<String, Vec<(LoginSource, Credentials)>>,
    /// Whether the image names may come from untrusted input.
    pub(super) untrusted_names: bool,
    /// Whether the image was created in the cluster, so that Docker Hub must not be queried for it.
    pub(crate) is_local_image: bool,
    /// The deployer on whose behalf images are read. Without one, every image may be read.
    pub(crate) reader: Option<Arc<ImageReader>>,
}

impl RegistryCredentials {
    pub(super) fn logins(&self, registry: &str) -> &[(LoginSource, Credentials)] {
        self.by_registry.get(registry).map_or(&[], Vec::as_slice)
    }

    /// Adds a login that is tried after the present logins of `registry`, unless it is one of them.
    pub fn push(&mut self, registry: &str, source: LoginSource, credentials: Credentials) {
        let logins = self.by_registry.entry(registry.to_owned()).or_default();
        if logins.iter().all(|(_, known)| *known != credentials) {
            logins.push((source, credentials));
        }
    }

    /// Adds a client's login that is tried before the present logins of `registry`.
    pub(crate) fn insert(&mut self, registry: &str, credentials: Credentials) {
        let logins = self.by_registry.entry(registry.to_owned()).or_default();
        logins.retain(|(_, known)| *known != credentials);
        logins.insert(0, (LoginSource::Request, credentials));
    }

    /// Adapts the credentials to pulling a service's image of the given origin.
    #[must_use]
    pub fn for_origin(self, origin: ImageOrigin) -> Self {
        Self { is_local_image: origin == ImageOrigin::Local, ..self }
    }

    /// Limits the images that can be read with these credentials to those that `reader` may read.
    #[must_use]
    pub fn for_reader(self, reader: Option<ImageReader>) -> Self {
        Self { reader: reader.map(Arc::new), ..self }
    }

    /// Returns a copy for use with untrusted image names, such as names in a Dockerfile or its base
    /// images.
    pub(crate) fn for_untrusted_names(&self) -> Self {
        Self { untrusted_names: true, ..self.clone() }
    }
}

/// Collects a client's logins.
impl FromIterator<(String, Credentials)> for RegistryCredentials {
    fn from_iter<T: IntoIterator<Item = (String, Credentials)>>(entries: T) -> Self {
        let mut all = Self::default();
        for (registry, credentials) in entries {
            all.push(&registry, LoginSource::Request, credentials);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_not_printed() {
        let password = Credentials::Password { username: "u".into(), password: "SECRET".into() };
        let token = Credentials::IdentityToken("SECRET".into());
        let entries =
            RegistryCredentials::from_iter([("a".to_owned(), password), ("b".to_owned(), token)]);
        assert!(!format!("{entries:?}").contains("SECRET"));
    }
}
