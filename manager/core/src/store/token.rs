//! The record of an API token. See [`crate::access::token`].

use std::sync::Arc;

use shoal_proto::v1::{self, Access, ObjectKind};
use shoal_proto::{Timestamp, TokenId};

use super::{ConvertError, Key, Meta, Store};

/// An API token.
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
}

impl Store {
    /// Returns the token with the given ID.
    #[must_use]
    pub fn token(&self, id: TokenId) -> Option<&Arc<Token>> {
        self.tables.tokens.get(&id)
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
        Self { token: Some(token.into()), hash: token.hash.clone() }
    }
}

impl TryFrom<v1::StoredToken> for Token {
    type Error = ConvertError;

    fn try_from(stored: v1::StoredToken) -> Result<Self, ConvertError> {
        let token = stored.token.unwrap_or_default();
        Ok(Self {
            id: token.id.parse()?,
            meta: token.meta.into(),
            name: token.name,
            access: token.access.unwrap_or_default(),
            expires_at: token.expires_at,
            created_by: token.created_by,
            hash: stored.hash,
        })
    }
}
