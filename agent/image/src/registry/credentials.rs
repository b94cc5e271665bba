//! Whom to be at registries.

use std::collections::BTreeMap;
use std::fmt;

/// What a registry is shown.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs)]
pub enum Credentials {
    /// A user's name and password.
    Password { username: String, password: String },
    /// What the registry's token service has given out for them (distribution, docs/spec/auth/oauth.md).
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

/// Credentials by the registry that they are for, called as in image names. Each goes to that registry,
/// to the token service that it names, and to nobody else.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Logins {
    by_registry: BTreeMap<String, Credentials>,
    /// The registries that are asked may be of a stranger's choice.
    pub(super) is_for_strangers: bool,
}

impl Logins {
    pub(super) fn at(&self, registry: &str) -> Option<&Credentials> {
        self.by_registry.get(registry)
    }

    /// The same for names that anybody may have chosen, as a Dockerfile's and its base images'.
    pub(crate) fn for_strangers(&self) -> Self {
        Self { is_for_strangers: true, ..self.clone() }
    }
}

/// Of several for one registry the first counts.
impl FromIterator<(String, Credentials)> for Logins {
    fn from_iter<T: IntoIterator<Item = (String, Credentials)>>(logins: T) -> Self {
        let mut all = BTreeMap::new();
        for (registry, credentials) in logins {
            all.entry(registry).or_insert(credentials);
        }
        Self { by_registry: all, is_for_strangers: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_not_printed() {
        let password = Credentials::Password { username: "u".into(), password: "SECRET".into() };
        let token = Credentials::IdentityToken("SECRET".into());
        let logins = Logins::from_iter([("a".to_owned(), password), ("b".to_owned(), token)]);
        assert!(!format!("{logins:?}").contains("SECRET"));
    }
}
