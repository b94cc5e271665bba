//! The record of an API token or a user. See [`crate::access::token`] and [`crate::access::user`].

use std::sync::Arc;

use shoal_proto::api::grant::LEGACY_GRANTS;
use shoal_proto::v1::{self, Access, LoginMethod, ObjectKind, TokenSession, UserRole};
use shoal_proto::{Timestamp, TokenId};

use super::{ConvertError, Key, Meta, Store};

/// The start of the name of a user's record. No token's name contains a colon.
pub const USER_PREFIX: &str = "user:";

/// An API token, or a user.
#[derive(Debug, Clone, PartialEq)]
pub struct Token {
    /// The token's ID, which is also the start of its secret.
    pub id: TokenId,
    /// Version and timestamps.
    pub meta: Meta,
    /// Unique name.
    pub name: String,
    /// The permissions of the token's user.
    pub access: Access,
    /// Expiry time, if any.
    pub expires_at: Option<Timestamp>,
    /// The user who created the token.
    pub created_by: String,
    /// SHA-256 digest of the secret.
    pub hash: Vec<u8>,
    /// Sessions, least recently used first. See [`crate::access::session`].
    pub sessions: Vec<TokenSession>,
    /// Set for a user.
    pub user: Option<v1::StoredUser>,
}

impl Token {
    /// Returns the name in events: `token:NAME` or `user:NAME`.
    #[must_use]
    pub fn author_name(&self) -> String {
        if self.user.is_some() { self.name.clone() } else { format!("token:{}", self.name) }
    }

    /// Returns the name without [`USER_PREFIX`].
    #[must_use]
    pub fn short_name(&self) -> &str {
        self.name.strip_prefix(USER_PREFIX).unwrap_or(&self.name)
    }

    /// Returns the identity of a user of the OIDC provider.
    #[must_use]
    pub fn identity(&self) -> Option<&v1::OidcIdentity> {
        self.user.as_ref()?.identity.as_ref()
    }

    /// Returns how the record's sessions are started.
    #[must_use]
    pub fn login_method(&self) -> LoginMethod {
        match (&self.user, self.identity()) {
            (None, _) => LoginMethod::Token,
            (Some(_), None) => LoginMethod::Invitation,
            (Some(_), Some(_)) => LoginMethod::Oidc,
        }
    }
}

impl Store {
    /// Returns the token with the given ID.
    #[must_use]
    pub fn token(&self, id: TokenId) -> Option<&Arc<Token>> {
        self.tables.tokens.get(&id)
    }

    /// Returns the token or the account of the user whom an author's name identifies.
    pub(crate) fn token_of(&self, user: &str) -> Option<&Arc<Token>> {
        self.tokens().find(|token| token.author_name() == user)
    }

    /// Returns the token with the given name.
    #[must_use]
    pub fn token_by_name(&self, name: &str) -> Option<&Arc<Token>> {
        match self.claims.name(ObjectKind::Token, name)? {
            Key::Token(id) => self.token(id),
            _ => None,
        }
    }

    /// Returns all tokens in ID order.
    pub fn tokens(&self) -> impl Iterator<Item = &Arc<Token>> {
        self.tables.tokens.values()
    }
}

impl From<&Token> for v1::ApiToken {
    fn from(token: &Token) -> Self {
        Self {
            id: token.id.to_string(),
            meta: Some((&token.meta).into()),
            name: token.name.clone(),
            access: Some(token.access.clone()),
            expires_at: token.expires_at,
            created_by: token.created_by.clone(),
        }
    }
}

impl From<&Token> for v1::StoredToken {
    fn from(token: &Token) -> Self {
        Self {
            token: Some(token.into()),
            hash: token.hash.clone(),
            sessions: token.sessions.clone(),
            user: token.user.clone(),
            explicit_grants: true,
        }
    }
}

impl TryFrom<v1::StoredToken> for Token {
    type Error = ConvertError;

    fn try_from(stored: v1::StoredToken) -> Result<Self, ConvertError> {
        let token = stored.token.unwrap_or_default();
        let mut access = token.access.unwrap_or_default();
        // A deployer's token from release 0.1 has these grants implicitly.
        if !stored.explicit_grants && access.role() == UserRole::Deployer {
            access.grants.extend(LEGACY_GRANTS.map(str::to_owned));
            access.grants.sort();
            access.grants.dedup();
        }

        Ok(Self {
            id: token.id.parse()?,
            meta: token.meta.into(),
            name: token.name,
            access,
            expires_at: token.expires_at,
            created_by: token.created_by,
            hash: stored.hash,
            sessions: stored.sessions,
            user: stored.user,
        })
    }
}
