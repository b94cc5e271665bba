//! Validates, finds and edits API tokens.

use std::sync::Arc;

use prost::Message as _;
use shoal_proto::v1::{Access, UserRole};

use super::{Grant, GrantError};
use crate::rules::lookup::LookupError;
use crate::rules::name::{NAME_RULE, is_name};
use crate::store::{Store, Token};

/// Maximum encoded size of a token's permissions in bytes. Forwarded requests carry them in a header.
const MAX_ACCESS_BYTES: usize = 4096;

/// An invalid token definition.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)] // the messages describe the variants
pub enum TokenError {
    #[error("token {0:?}: {rule}", rule = NAME_RULE)]
    Name(String),
    #[error("a role is required; valid values: viewer, deployer and admin")]
    NoRole,
    #[error("a deployer needs at least one stack pattern; \"*\" matches every stack")]
    NoStacks,
    #[error("an admin cannot have stack patterns; the role covers all stacks")]
    AdminStacks,
    #[error("grants apply only to deployers, not to the {0} role")]
    NotDeployer(UserRole),
    #[error("invalid stack pattern {0:?}: expected a stack name in which \"*\" matches any text")]
    Pattern(String),
    #[error(transparent)]
    Grant(#[from] GrantError),
    #[error("only a Git source can have the grant docker-socket, which is equivalent to admin")]
    DockerSocket,
    #[error(
        "the token does not have the grant {0}; the list of tokens shows its grants (\"ctl token \
         ls\")"
    )]
    NoSuchGrant(String),
    #[error("the stack patterns and grants exceed {MAX_ACCESS_BYTES} bytes; use wildcards")]
    TooLarge,
    #[error("the permissions have changed in the meantime; review them and try again")]
    Changed,
}

/// Validates the name and permissions of a token. Returns the permissions in canonical order.
///
/// # Errors
/// Fails if the name, role, a stack pattern or a grant is invalid.
pub fn validate(name: &str, access: Access) -> Result<Access, TokenError> {
    if !is_name(name) {
        return Err(TokenError::Name(name.to_owned()));
    }
    validate_access(access)
}

/// Validates permissions, and returns them in canonical order.
///
/// # Errors
/// Fails if the role, a stack pattern or a grant is invalid.
pub fn validate_access(access: Access) -> Result<Access, TokenError> {
    if access.grants.iter().any(|grant| Grant::is_for_docker_socket(grant)) {
        return Err(TokenError::DockerSocket);
    }
    validate_source_access(access)
}

/// Works like [`validate_access`] for a Git source, which may also have the Docker socket.
pub(crate) fn validate_source_access(mut access: Access) -> Result<Access, TokenError> {
    match access.role() {
        UserRole::Unspecified => return Err(TokenError::NoRole),
        UserRole::Deployer if access.stacks.is_empty() => return Err(TokenError::NoStacks),
        UserRole::Deployer => {}
        UserRole::Admin if !access.stacks.is_empty() => return Err(TokenError::AdminStacks),
        _ if access.grants.is_empty() => {}
        role => return Err(TokenError::NotDeployer(role)),
    }

    for list in [&mut access.stacks, &mut access.grants] {
        list.sort();
        list.dedup();
    }

    if access.encoded_len() > MAX_ACCESS_BYTES {
        return Err(TokenError::TooLarge);
    }
    if let Some(pattern) = access.stacks.iter().find(|pattern| !is_name(&pattern.replace('*', "x")))
    {
        return Err(TokenError::Pattern(pattern.clone()));
    }
    access.grants.iter().try_for_each(|grant| grant.parse::<Grant>().map(drop))?;
    Ok(access)
}

/// Returns a token or user with other permissions.
///
/// # Errors
/// Fails if `access` is invalid, or the record no longer has the `previous` permissions.
pub fn with_access(
    record: &Token,
    access: &Access,
    previous: Option<&Access>,
) -> Result<Token, TokenError> {
    if previous.is_some_and(|previous| *previous != record.access) {
        return Err(TokenError::Changed);
    }
    Ok(Token { access: validate_access(access.clone())?, ..record.clone() })
}

/// Returns `token` with grants added and removed.
///
/// # Errors
/// Fails if a grant to add is invalid, or the token lacks a grant to remove.
pub fn with_grants(token: &Token, add: &[String], remove: &[String]) -> Result<Token, TokenError> {
    let mut access = token.access.clone();
    if let Some(missing) = remove.iter().find(|grant| !access.grants.contains(grant)) {
        return Err(TokenError::NoSuchGrant(missing.clone()));
    }
    access.grants.retain(|grant| !remove.contains(grant));
    access.grants.extend_from_slice(add);
    Ok(Token { access: validate(&token.name, access)?, ..token.clone() })
}

/// Finds a token by name or ID.
///
/// # Errors
/// Fails if there is no such token.
pub fn find<'a>(store: &'a Store, name: &str) -> Result<&'a Arc<Token>, LookupError> {
    let found = store.token_by_name(name).or_else(|| store.token(name.parse().ok()?));
    let found = found.filter(|token| token.user.is_none());
    found.ok_or_else(|| LookupError::Missing { kind: "token", name: name.to_owned() })
}
