//! Authenticates bearer tokens and their sessions, and detects their revocation and expiry.

use std::future::pending;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use http::HeaderMap;
use http::header::AUTHORIZATION;
use shoal_core::access::oidc::required;
use shoal_core::access::{session, user};
use shoal_core::store::{Store, Token};
use shoal_proto::Timestamp;
use shoal_proto::api::time::system_time;
use shoal_proto::v1::{Author, TokenSession};
use shoal_rpc::auth::{BearerToken, InvalidToken, User};
use tonic::{Code, Status};

use super::{Gate, Subject};

/// How long to wait for an unknown token or session, which the leader may just have created.
pub(super) const REPLICATION_TIMEOUT: Duration = Duration::from_millis(500);

/// The sender of a request with a token.
#[derive(Debug, Clone, Copy)]
pub struct TokenClient<'a> {
    /// Name of this node, which received the request.
    pub node: &'a str,
    /// The peer address of the client's connection.
    pub address: IpAddr,
}

impl TokenClient<'_> {
    /// Describes this client's new session, except for its times.
    pub(super) fn session(self, bearer: &BearerToken, device: &str) -> TokenSession {
        let (device, address) = (device.to_owned(), self.address.to_canonical().to_string());
        TokenSession { hash: bearer.hash(), device, address, ..TokenSession::default() }
    }

    pub(super) fn author(self, user: String) -> Author {
        Author {
            user,
            node: self.node.to_owned(),
            address: self.address.to_canonical().to_string(),
        }
    }
}

impl Gate {
    /// Returns the user whose token is in `headers`.
    ///
    /// # Errors
    /// Returns `Unauthenticated` if the token is missing, unknown, revoked or expired.
    pub async fn authenticate(
        &self,
        headers: &HeaderMap,
        client: TokenClient<'_>,
    ) -> Result<User, Status> {
        let user = self.identify(&bearer_token(headers)?, client).await;
        user.inspect(|user| self.record_use(user))
            .inspect_err(|status| self.record_rejection(client, "", status))
    }

    /// Returns the user of a token or session, without recording an event.
    pub(super) async fn identify(
        &self,
        bearer: &BearerToken,
        client: TokenClient<'_>,
    ) -> Result<User, Status> {
        let is_known = |store: &Store| {
            store.token(bearer.id()).is_some_and(|token| {
                !bearer.is_session() || self.sessions.find(token, &bearer.hash()).is_some()
            })
        };
        if !is_known(&self.raft.store()) {
            let _ =
                tokio::time::timeout(REPLICATION_TIMEOUT, self.raft.store_until(is_known)).await;
        }
        let store = self.raft.store();
        // Let the client try another manager.
        if store.cluster().is_none() {
            return Err(Status::unavailable("this manager is still joining; try again"));
        }
        let (token, session) = self.verify(&store, bearer)?;
        let (author, access) = (client.author(token.author_name()), token.access.clone());
        Ok(User { author, access, token: Some(token.id), session: session.map(Box::new) })
    }

    /// Records an audit event if `status` rejects the client's credentials.
    pub(super) fn record_rejection(&self, client: TokenClient<'_>, method: &str, status: &Status) {
        if status.code() == Code::Unauthenticated {
            let anonymous = client.author("(unauthenticated)".to_owned());
            // Record only the first line: viewers can read events, and the rest has a user's
            // claims.
            let reason = status.message().lines().next().unwrap_or_default();
            self.audit.record_denial(&anonymous, method, &Subject::default(), reason);
        }
    }

    /// Returns whether `headers` carry a valid token, without waiting or recording an event.
    #[must_use]
    pub fn has_valid_token(&self, headers: &HeaderMap) -> bool {
        bearer_token(headers).is_ok_and(|bearer| self.verify(&self.raft.store(), &bearer).is_ok())
    }

    /// Waits until the user's token or session is revoked, changed or expired, and returns the
    /// status that ends its calls. Never completes for a user without a token.
    pub(super) fn token_end(&self, user: &User) -> impl Future<Output = Status> + Send + use<> {
        let (gate, user) = (self.clone(), user.clone());
        async move {
            let Some(id) = user.token else { return pending().await };
            let mut local_sessions = gate.sessions.subscribe();
            loop {
                if let Err(status) = gate.check_current(&gate.raft.store(), &user) {
                    return status;
                }
                // Use extends a session, and the settings of the OIDC provider can shorten it.
                let expiry = |store: &Store| {
                    let token = store.token(id)?;
                    let used = user.session.as_ref();
                    let stored = used.and_then(|used| gate.sessions.find(token, &used.hash));
                    session::capped(token, stored.and_then(|stored| stored.expires_at))
                };
                let expires_at = expiry(&gate.raft.store());
                let left = time_left(expires_at);
                let has_changed = |store: &Store| {
                    gate.check_current(store, &user).is_err() || expiry(store) != expires_at
                };
                tokio::select! {
                    changed = tokio::time::timeout(left, gate.raft.store_until(has_changed)) => {
                        if let Ok(false) = changed {
                            return Status::unavailable("this manager is shutting down; try again");
                        }
                    }
                    _ = local_sessions.changed(), if user.session.is_some() => {}
                }
            }
        }
    }

    /// Checks that the user's token and session, if any, are valid and have the permissions that
    /// the call began with.
    pub(super) fn check_current(&self, store: &Store, user: &User) -> Result<(), Status> {
        let Some(id) = user.token else { return Ok(()) };
        if let Some(session) = &user.session {
            self.valid_session(store, store.token(id).ok_or_else(session_ended)?, &session.hash)?;
        }
        let token = valid(store.token(id))?;
        if token.access != user.access {
            return Err(Status::unavailable("your permissions have changed; try again"));
        }
        Ok(())
    }

    /// Returns the valid token that `bearer` proves, with its session if `bearer` is a session's.
    fn verify<'a>(
        &self,
        store: &'a Store,
        bearer: &BearerToken,
    ) -> Result<(&'a Arc<Token>, Option<TokenSession>), Status> {
        // The timing of a comparison of hashes reveals nothing about the key.
        let (token, hash) = (store.token(bearer.id()), bearer.hash());
        if !bearer.is_session() {
            return Ok((valid(token.filter(|token| token.hash == hash))?, None));
        }
        let session = self.valid_session(store, token.ok_or_else(session_ended)?, &hash)?;
        Ok((valid(token)?, Some(session)))
    }

    fn valid_session(
        &self,
        store: &Store,
        token: &Token,
        hash: &[u8],
    ) -> Result<TokenSession, Status> {
        check_login_method(store, token)?;
        let found = self.sessions.find(token, hash);
        let found = found.filter(|found| !session::time_left(found, SystemTime::now()).is_zero());
        found.ok_or_else(session_ended)
    }
}

/// Checks that `token` may have sessions, including those that only this manager's memory holds.
pub(super) fn check_login_method(store: &Store, token: &Token) -> Result<(), Status> {
    let checked = required::check_session(store, token);
    checked.map_err(|error| Status::unauthenticated(error.to_string()))
}

fn session_ended() -> Status {
    Status::unauthenticated(
        "the session has ended; log in again, in a terminal with \"ctl context login\"",
    )
}

fn bearer_token(headers: &HeaderMap) -> Result<BearerToken, Status> {
    let value = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
    let Some((_, token)) = value.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")) else {
        return Err(Status::unauthenticated(
            "an API token is required: set SHOAL_TOKEN, or send \"authorization: Bearer TOKEN\"",
        ));
    };
    token.parse().map_err(|error: InvalidToken| Status::unauthenticated(error.to_string()))
}

/// Returns `token` unless it is missing or has expired.
pub(super) fn valid(token: Option<&Arc<Token>>) -> Result<&Arc<Token>, Status> {
    let problem = match token {
        None => "the API token is unknown or was revoked".to_owned(),
        Some(record) if record.user.is_some() => {
            let checked = user::check_unexpired(record, SystemTime::now());
            return checked
                .map(|()| record)
                .map_err(|error| Status::unauthenticated(error.to_string()));
        }
        Some(token) if time_left(token.expires_at).is_zero() => {
            format!("the API token {} has expired", token.name)
        }
        Some(token) => return Ok(token),
    };
    Err(Status::unauthenticated(format!(
        "{problem}; an admin can create a token (\"ctl token create\")"
    )))
}

fn time_left(expires_at: Option<Timestamp>) -> Duration {
    let Some(expiry) = &expires_at else { return Duration::MAX };
    system_time(expiry).duration_since(SystemTime::now()).unwrap_or_default()
}
