//! The lifetime and number of sessions.
//!
//! A session is a key of an API token or a user. It is part of their record and has no permissions
//! of its own, so every change to the record also applies to its sessions.

use std::time::{Duration, SystemTime};

use shoal_proto::Timestamp;
use shoal_proto::api::time::{system_time, timestamp};
use shoal_proto::v1::{LoginMethod, TokenSession};

use crate::store::Token;

/// Time from a login with a token until its session expires. Use does not extend it.
pub(super) const LIFETIME: Duration = Duration::from_secs(12 * 3600);
/// Time from the latest use of an invited user's session until it expires.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(90 * 86_400);
/// Minimum time between two recorded uses of a session, each of which is a Raft write.
const USE_INTERVAL: Duration = Duration::from_secs(3600);
/// Maximum number of sessions per token or user.
const MAX_SESSIONS: usize = 32;
const MAX_DEVICE_CHARS: usize = 64;

/// Creates a session of the API token `token` for the key whose digest is `hash`.
#[must_use]
pub fn new(token: &Token, hash: Vec<u8>, now: SystemTime) -> TokenSession {
    let left = |expiry| system_time(expiry).duration_since(now).unwrap_or_default();
    let lifetime = token.expires_at.as_ref().map_or(LIFETIME, |expiry| LIFETIME.min(left(expiry)));
    started(TokenSession { hash, ..TokenSession::default() }, now, lifetime)
}

/// Returns `session` with the times of a login at `now`.
pub(super) fn started(session: TokenSession, now: SystemTime, lifetime: Duration) -> TokenSession {
    let start = Some(timestamp(now));
    let expires_at = Some(timestamp(now + lifetime));
    TokenSession { created_at: start, used_at: start, expires_at, ..session }
}

/// Returns the sessions of `record` that have not expired.
pub(super) fn live(record: &Token, now: SystemTime) -> impl Iterator<Item = &TokenSession> {
    let is_valid = record.expires_at.is_none_or(|end| now < system_time(&end));
    record.sessions.iter().filter(move |session| is_valid && !time_left(session, now).is_zero())
}

/// Returns `expiry`, or that of `record` if it is earlier. `None` stands for no expiry.
#[must_use]
pub fn capped(record: &Token, expiry: Option<Timestamp>) -> Option<Timestamp> {
    [record.expires_at, expiry].into_iter().flatten().min_by_key(system_time)
}

/// Returns whether a use of `session` should be recorded.
#[must_use]
pub fn is_use_due(session: &TokenSession, now: SystemTime) -> bool {
    session.used_at.is_none_or(|used| system_time(&used) + USE_INTERVAL <= now)
}

/// Records a use, which extends the session of an invited user. Never revives a session.
pub fn record_use(record: &mut Token, used: &TokenSession, now: SystemTime) {
    let found =
        live(record, now).find(|session| session.hash == used.hash && is_use_due(session, now));
    let Some(mut session) = found.cloned() else { return };
    session.used_at = Some(timestamp(now));
    session.address.clone_from(&used.address);
    if record.login_method() == LoginMethod::Invitation {
        session.expires_at = Some(timestamp(now + IDLE_TIMEOUT));
    }
    add(&mut record.sessions, session, now);
}

/// Returns the time until `session` expires, which is zero once it has.
#[must_use]
pub fn time_left(session: &TokenSession, now: SystemTime) -> Duration {
    let end = session.expires_at.as_ref().map_or(now, system_time);
    end.duration_since(now).unwrap_or_default()
}

/// Adds `session` to a token's sessions. Removes the expired ones, and beyond the limit the least
/// recently used.
pub fn add(sessions: &mut Vec<TokenSession>, mut session: TokenSession, now: SystemTime) {
    let printable = session.device.chars().filter(|c| *c == ' ' || c.is_ascii_graphic());
    session.device = printable.take(MAX_DEVICE_CHARS).collect();
    remove(sessions, &session, now);
    sessions.push(session);
    sessions.drain(..sessions.len().saturating_sub(MAX_SESSIONS));
}

/// Removes `session` and the expired ones from a token's sessions.
pub fn remove(sessions: &mut Vec<TokenSession>, session: &TokenSession, now: SystemTime) {
    sessions.retain(|other| other.hash != session.hash && !time_left(other, now).is_zero());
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
