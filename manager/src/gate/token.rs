//! Authenticates bearer tokens, and detects their revocation and expiry.

use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use http::HeaderMap;
use http::header::AUTHORIZATION;
use shoal_core::store::{Store, Token};
use shoal_proto::api::time::system_time;
use shoal_proto::v1::Author;
use shoal_rpc::auth::{BearerToken, InvalidToken, User};
use tonic::Status;

use super::{Gate, Subject};

/// How long to wait for an unknown token, which the leader may just have created.
const REPLICATION_TIMEOUT: Duration = Duration::from_millis(500);

impl Gate {
    /// Returns the user whose token is in `headers`. `node` is the name of this node.
    ///
    /// # Errors
    /// Returns `Unauthenticated` if the token is missing, unknown, revoked or expired.
    pub async fn authenticate(&self, headers: &HeaderMap, node: &str) -> Result<User, Status> {
        let author = |user: String| Author { user, node: node.to_owned() };
        let bearer = bearer_token(headers)?;
        if self.raft.store().token(bearer.id()).is_none() {
            let replicated = self.raft.store_until(|store| store.token(bearer.id()).is_some());
            let _ = tokio::time::timeout(REPLICATION_TIMEOUT, replicated).await;
        }
        let store = self.raft.store();
        let token = match verify(&store, &bearer) {
            Ok(token) => token,
            // Let the client try another manager.
            Err(_) if store.cluster().is_none() => {
                return Err(Status::unavailable("this manager is still joining; try again"));
            }
            Err(status) => {
                let anonymous = author("(unauthenticated)".to_owned());
                self.audit.record_denial(&anonymous, "", &Subject::default(), status.message());
                return Err(status);
            }
        };
        let author = author(format!("token:{}", token.name));
        Ok(User { author, access: token.access.clone(), token: Some(token.id) })
    }

    /// Returns whether `headers` carry a valid token, without waiting or recording an event.
    #[must_use]
    pub fn has_valid_token(&self, headers: &HeaderMap) -> bool {
        bearer_token(headers).is_ok_and(|bearer| verify(&self.raft.store(), &bearer).is_ok())
    }

    /// Waits until the user's token is revoked, changed or expired, and returns the status that ends
    /// its calls. Never completes for a user without a token.
    pub(super) fn token_end(&self, user: &User) -> impl Future<Output = Status> + Send + use<> {
        let (raft, user) = (self.raft.clone(), user.clone());
        async move {
            let Some(id) = user.token else { return pending().await };
            loop {
                if let Err(status) = check_current(&raft.store(), &user) {
                    return status;
                }
                let left = raft.store().token(id).map_or(Duration::ZERO, |token| time_left(token));
                let changed = raft.store_until(|store| check_current(store, &user).is_err());
                if let Ok(false) = tokio::time::timeout(left, changed).await {
                    return Status::unavailable("this manager is shutting down; try again");
                }
            }
        }
    }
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

fn verify<'a>(store: &'a Store, bearer: &BearerToken) -> Result<&'a Arc<Token>, Status> {
    // The timing of a comparison of hashes reveals nothing about the key.
    valid(store.token(bearer.id()).filter(|token| token.hash == bearer.hash()))
}

/// Checks that the user's token, if any, is valid and has the permissions that the call began with.
pub(super) fn check_current(store: &Store, user: &User) -> Result<(), Status> {
    match user.token {
        Some(id) if valid(store.token(id))?.access != user.access => {
            Err(Status::unavailable("the token's grants have changed; try again"))
        }
        _ => Ok(()),
    }
}

fn valid(token: Option<&Arc<Token>>) -> Result<&Arc<Token>, Status> {
    let problem = match token {
        None => "the API token is unknown or was revoked".to_owned(),
        Some(token) if time_left(token).is_zero() => {
            format!("the API token {} has expired", token.name)
        }
        Some(token) => return Ok(token),
    };
    Err(Status::unauthenticated(format!("{problem}; an admin can run \"ctl token create\"")))
}

fn time_left(token: &Token) -> Duration {
    let Some(expiry) = &token.expires_at else { return Duration::MAX };
    system_time(expiry).duration_since(SystemTime::now()).unwrap_or_default()
}
