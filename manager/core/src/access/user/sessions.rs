//! Lists and ends the sessions of users and tokens, and derives the sessions of `ctl`.

use std::sync::Arc;
use std::time::SystemTime;

use shoal_proto::v1::{EndLoginSessionsRequest, LoginSession, TokenSession};

use super::{Caller, UserError, find};
use crate::access::{session, token};
use crate::rules::lookup::LookupError;
use crate::store::{Store, Token};

/// Returns the public ID of a session. A part of the digest reveals nothing about the key.
fn id(session: &TokenSession) -> String {
    hex::encode(session.hash.get(..8).unwrap_or(&session.hash))
}

/// Finds a user by `NAME` or `user:NAME`, or a token by `token:NAME`.
pub(super) fn owner<'a>(store: &'a Store, name: &str) -> Result<&'a Arc<Token>, LookupError> {
    name.strip_prefix("token:").map_or_else(|| find(store, name), |name| token::find(store, name))
}

/// Returns the records that the caller may manage, or only the record named `name`.
fn select<'a>(
    store: &'a Store,
    caller: Caller<'_>,
    name: &str,
    now: SystemTime,
) -> Result<Vec<&'a Arc<Token>>, UserError> {
    if name.is_empty() {
        return Ok(store.tokens().filter(|record| caller.may_manage(record, now)).collect());
    }
    match owner(store, name) {
        Ok(record) if caller.may_manage(record, now) => Ok(vec![record]),
        Err(error) if caller.is_admin => Err(error.into()),
        _ => Err(UserError::NotOwner),
    }
}

/// Lists the sessions of the user `name`, or if it is empty, all that the caller may see.
///
/// # Errors
/// Fails if the user does not exist, or the caller may not act for the user.
pub fn list(
    store: &Store,
    caller: Caller<'_>,
    name: &str,
    now: SystemTime,
) -> Result<Vec<LoginSession>, UserError> {
    let mut all = Vec::new();
    for record in select(store, caller, name, now)? {
        all.extend(session::live(record, now).map(|session| LoginSession {
            id: id(session),
            user: record.author_name(),
            device: session.device.clone(),
            address: session.address.clone(),
            created_at: session.created_at,
            used_at: session.used_at,
            expires_at: session::capped(record, session.expires_at),
            current: session.hash == caller.session_hash,
        }));
    }
    all.sort_by_key(|session| (session.user.clone(), session.created_at.map(|time| time.seconds)));
    Ok(all)
}

/// Returns the affected record without the sessions that `request` selects.
///
/// # Errors
/// Fails if the session or user does not exist, or is not the caller's to manage.
pub fn end(
    store: &Store,
    caller: Caller<'_>,
    request: &EndLoginSessionsRequest,
    now: SystemTime,
) -> Result<Token, UserError> {
    let ends_all = request.id.is_empty();
    let names_session = !request.id.is_empty();
    let names_user = !request.user.is_empty();
    // The request must name exactly one of the two.
    if names_session == names_user {
        return Err(UserError::SessionSelector);
    }

    let is_selected = |session: &TokenSession| ends_all || id(session) == request.id;
    let mut records = select(store, caller, &request.user, now)?.into_iter();
    let record = records.find(|record| ends_all || record.sessions.iter().any(is_selected));
    let missing = || LookupError::Missing { kind: "session", name: request.id.clone() };

    let mut record = Token::clone(record.ok_or_else(missing)?);
    record.sessions.retain(|session| !is_selected(session));
    if ends_all && let Some(user) = &mut record.user {
        user.link = None;
    }
    Ok(record)
}

/// Returns the caller's record with the additional session `new`. That session expires with the
/// caller's own, so that a session with a fixed lifetime cannot extend itself.
///
/// # Errors
/// Fails if the caller has no stored session.
pub fn derive(
    store: &Store,
    caller: Caller<'_>,
    new: TokenSession,
    now: SystemTime,
) -> Result<Token, UserError> {
    let old = owner(store, caller.name).map_err(|_| UserError::NoSession)?;
    let parent = session::live(old, now).find(|session| session.hash == caller.session_hash);
    let lifetime = session::time_left(parent.ok_or(UserError::NoSession)?, now);
    let mut record = Token::clone(old);
    session::add(&mut record.sessions, session::started(new, now, lifetime), now);
    Ok(record)
}
