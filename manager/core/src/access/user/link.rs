//! Single-use links, each of which enrolls one browser. A user has at most one unused link.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use ring::digest::{SHA256, digest};
use shoal_proto::api::time::{system_time, timestamp};
use shoal_proto::v1::{LoginLink, StoredLoginLink, TokenSession, UserRole};

use super::{Caller, UserError, check_invited, check_unexpired, sessions};
use crate::access::session;
use crate::clock_random::Context;
use crate::store::{Store, Token};

/// Default lifetime of a link that an admin sends to another user.
const SENT_LIFETIME: Duration = Duration::from_secs(3 * 86_400);
/// Default lifetime of a link for the caller's other device.
const OWN_LIFETIME: Duration = Duration::from_secs(15 * 60);
const MAX_LIFETIME: Duration = Duration::from_secs(30 * 86_400);

fn hash(code: &str) -> Vec<u8> {
    digest(&SHA256, code.as_bytes()).as_ref().to_vec()
}

fn epoch(store: &Store) -> u64 {
    store.cluster().map_or(0, |cluster| cluster.state.epoch)
}

/// Replaces the link of `user`. The result has no base URL.
///
/// # Errors
/// Fails if the caller may not act for the user, the user is not invited or has expired, or the
/// lifetime is invalid.
pub fn issue(
    store: &Store,
    context: &mut Context<'_>,
    caller: Caller<'_>,
    user: &mut Token,
    lifetime: Option<Duration>,
) -> Result<LoginLink, UserError> {
    let is_own = caller.owns(user, context.now);
    if !is_own && !caller.is_admin {
        return Err(UserError::NotOwner);
    }
    check_invited(user)?;
    check_unexpired(user, context.now)?;

    let lifetime = lifetime.unwrap_or(if is_own { OWN_LIFETIME } else { SENT_LIFETIME });
    if lifetime.is_zero() || lifetime > MAX_LIFETIME {
        return Err(UserError::LinkLifetime);
    }

    // Admins on the socket have no record.
    let caller_has_record = matches!(caller.name.split_once(':'), Some(("token" | "user", _)));
    let issuer_id = if !is_own && caller_has_record {
        sessions::owner(store, caller.name)?.id.to_string()
    } else {
        String::new()
    };

    let code = format!("{}-{:032x}", user.id, context.bits());
    let expires_at = session::capped(user, Some(timestamp(context.now + lifetime)));
    user.user.get_or_insert_default().link = Some(StoredLoginLink {
        hash: hash(&code),
        expires_at,
        session_hash: if is_own { caller.session_hash.to_vec() } else { Vec::new() },
        epoch: epoch(store),
        issuer_id,
    });
    // Browsers and link previews do not send the fragment to any server.
    Ok(LoginLink { base_url: String::new(), path: format!("/login/link#{code}"), expires_at })
}

/// Returns the link of `user`, if it would be accepted.
pub(super) fn usable<'a>(
    store: &Store,
    user: &'a Token,
    now: SystemTime,
) -> Option<&'a StoredLoginLink> {
    check_unexpired(user, now).ok()?;
    let link = user.user.as_ref()?.link.as_ref()?;
    let issuer = link.issuer_id.parse().ok().and_then(|id| store.token(id));
    let has_issuer = link.issuer_id.is_empty()
        || issuer.is_some_and(|issuer| {
            issuer.access.role() == UserRole::Admin
                && issuer.expires_at.is_none_or(|end| now < system_time(&end))
        });
    let has_session = link.session_hash.is_empty()
        || session::live(user, now).any(|session| session.hash == link.session_hash);
    let is_current = link.epoch == epoch(store) && now < system_time(link.expires_at.as_ref()?);
    (has_issuer && has_session && is_current).then_some(link)
}

/// Returns the user whom `code` would log in.
///
/// # Errors
/// Fails with the same error for every code that is not usable.
pub fn verify<'a>(
    store: &'a Store,
    code: &str,
    now: SystemTime,
) -> Result<&'a Arc<Token>, UserError> {
    let user = code.split_once('-').and_then(|(id, _)| store.token(id.parse().ok()?));
    user.filter(|user| usable(store, user, now).is_some_and(|link| link.hash == hash(code)))
        .ok_or(UserError::InvalidLink)
}

/// Returns the user of `code`, with the session `new` in place of the link.
///
/// # Errors
/// Fails if the code is not usable.
pub fn redeem(
    store: &Store,
    code: &str,
    new: TokenSession,
    now: SystemTime,
) -> Result<Token, UserError> {
    let mut user = Token::clone(verify(store, code, now)?);
    user.user.get_or_insert_default().link = None;
    session::add(&mut user.sessions, session::started(new, now, session::IDLE_TIMEOUT), now);
    Ok(user)
}
