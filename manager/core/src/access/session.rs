//! The lifetime and number of dashboard sessions.
//!
//! A session is an additional, short-lived key of an API token. It is part of the token's record
//! and has no permissions of its own, so every change to the token also applies to its sessions.

use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{system_time, timestamp};
use shoal_proto::v1::TokenSession;

use crate::store::Token;

/// Time from a login until its session expires. Use does not extend it.
const LIFETIME: Duration = Duration::from_secs(12 * 3600);
/// Maximum number of sessions per token.
const MAX_SESSIONS: usize = 32;

/// Creates a session of `token` for the key whose digest is `hash`.
#[must_use]
pub fn new(token: &Token, hash: Vec<u8>, now: SystemTime) -> TokenSession {
    let end = now + LIFETIME;
    let end = token.expires_at.as_ref().map_or(end, |expiry| end.min(system_time(expiry)));
    TokenSession { hash, expires_at: Some(timestamp(end)) }
}

/// Returns the time until `session` expires, which is zero once it has.
#[must_use]
pub fn time_left(session: &TokenSession, now: SystemTime) -> Duration {
    let end = session.expires_at.as_ref().map_or(now, system_time);
    end.duration_since(now).unwrap_or_default()
}

/// Adds `session` to a token's sessions. Removes the expired ones, and the oldest beyond the limit.
pub fn add(sessions: &mut Vec<TokenSession>, session: TokenSession, now: SystemTime) {
    remove(sessions, &session, now);
    sessions.push(session);
    sessions.drain(..sessions.len().saturating_sub(MAX_SESSIONS));
}

/// Removes `session` and the expired ones from a token's sessions.
pub fn remove(sessions: &mut Vec<TokenSession>, session: &TokenSession, now: SystemTime) {
    sessions.retain(|other| other != session && !time_left(other, now).is_zero());
}

#[cfg(test)]
mod tests {
    use shoal_proto::TokenId;
    use shoal_proto::v1::{ApiToken, StoredToken};

    use super::*;

    const NOW: SystemTime = SystemTime::UNIX_EPOCH;

    fn token(lifetime: Option<Duration>) -> Token {
        let id = TokenId::from_random(7).to_string();
        let expires_at = lifetime.map(|lifetime| timestamp(NOW + lifetime));
        let token = Some(ApiToken { id, expires_at, ..ApiToken::default() });
        StoredToken { token, ..StoredToken::default() }.try_into().unwrap()
    }

    #[test]
    fn session_expires_no_later_than_its_token() {
        let left = |lifetime| time_left(&new(&token(lifetime), Vec::new(), NOW), NOW);
        let lifetimes = [None, Some(LIFETIME * 2), Some(LIFETIME / 2)];
        assert_eq!(lifetimes.map(left), [LIFETIME, LIFETIME, LIFETIME / 2]);
    }

    #[test]
    fn login_removes_the_oldest_and_the_expired_sessions() {
        let (token, mut sessions) = (token(None), Vec::new());
        (0..40).for_each(|key| add(&mut sessions, new(&token, vec![key], NOW), NOW));
        assert_eq!((sessions.len(), sessions[0].hash[0]), (MAX_SESSIONS, 8));
        add(&mut sessions, new(&token, Vec::new(), NOW + LIFETIME), NOW + LIFETIME);
        assert_eq!(sessions.len(), 1);
    }
}
