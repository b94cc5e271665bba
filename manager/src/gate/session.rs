//! Starts and ends dashboard sessions. The rules are in [`shoal_core::access::session`].
//!
//! Sessions are stored with their token, so every manager accepts them. While the store cannot take
//! a login or a logout, because quorum is lost or a manager is too old, this manager keeps it in
//! memory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use shoal_core::access::session;
use shoal_core::dispatch::rate_limit::Limiter;
use shoal_core::store::{Store, Token};
use shoal_lock::Mutex;
use shoal_proto::TokenId;
use shoal_proto::v1::audit_client::AuditClient;
use shoal_proto::v1::{
    RecordLoginRequest, RecordLogoutRequest, RecordSessionUseRequest, TokenSession,
};
use shoal_rpc::auth::{BearerToken, InvalidToken, LoginResponse, User};
use shoal_spawn::sync::Modify as _;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::{Gate, TokenClient};
use crate::leader_proxy::LeaderProxy;
use crate::random;

/// How long a client waits for the store to take its login or logout.
pub(super) const COMMIT_TIMEOUT: Duration = Duration::from_secs(4);
const LOGOUT_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum average time between the logins with one token, each of which is a Raft write.
const LOGIN_INTERVAL: Duration = Duration::from_millis(50);
/// Time between the attempts to record a use of one session.
const USE_RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// A manager's session state. Clones share it.
#[derive(Clone)]
pub(super) struct Sessions {
    leader: LeaderProxy,
    local: watch::Sender<LocalSessions>,
    logins: Arc<Mutex<Limiter<TokenId>>>,
    /// The attempts to record a use, by the session's hash.
    uses: Arc<Mutex<Limiter<Vec<u8>>>>,
    /// The origin of the times in `logins` and `uses`.
    created: Instant,
}

/// The logins and logouts that the store does not have.
#[derive(Default)]
pub(super) struct LocalSessions {
    started: BTreeMap<TokenId, Vec<TokenSession>>,
    ended: Vec<(TokenId, TokenSession)>,
}

impl Sessions {
    pub(super) fn new(leader: LeaderProxy) -> Self {
        let local = Default::default();
        let logins = Default::default();
        let uses = Default::default();
        Self { leader, local, logins, uses, created: Instant::now() }
    }

    pub(super) fn leader(&self) -> AuditClient<LeaderProxy> {
        AuditClient::new(self.leader.clone())
    }

    /// Returns the session of `token` with the key digest `hash`, even if it has expired.
    pub(super) fn find(&self, token: &Token, hash: &[u8]) -> Option<TokenSession> {
        let local = self.local.borrow();
        let mut all =
            token.sessions.iter().chain(local.started.get(&token.id).into_iter().flatten());
        let found = all.find(|session| session.hash == hash)?;
        let has_ended = local.ended.iter().any(|(_, ended)| ended.hash == hash);
        (!has_ended).then(|| found.clone())
    }

    /// Returns a receiver that is notified when a session may have ended without a commit.
    pub(super) fn subscribe(&self) -> watch::Receiver<LocalSessions> {
        self.local.subscribe()
    }

    /// Edits the local state, and drops the entries that `store` has made obsolete.
    fn change_local(&self, store: &Store, edit: impl FnOnce(&mut LocalSessions)) {
        self.local.modify(|local| {
            edit(local);
            local.started.retain(|id, all| store.token(*id).is_some() && !all.is_empty());
            local.ended.retain(|(id, ended)| is_stored(store, *id, &ended.hash));
        });
    }

    async fn throttle_login(&self, token: TokenId) -> Result<(), Status> {
        let now = self.created.elapsed();
        let wait = {
            let mut logins = self.logins.lock();
            logins.admit(token, LOGIN_INTERVAL, COMMIT_TIMEOUT, now)
        };
        let refusal = || Status::resource_exhausted("too many logins with this token; try again");
        sleep(wait.ok_or_else(refusal)?).await;
        Ok(())
    }
}

pub(super) fn is_stored(store: &Store, token: TokenId, hash: &[u8]) -> bool {
    store
        .token(token)
        .is_some_and(|token| token.sessions.iter().any(|session| session.hash == hash))
}

impl Gate {
    /// Starts a dashboard session for the API token `secret`.
    pub(super) async fn start_session(
        &self,
        secret: &str,
        device: &str,
        client: TokenClient<'_>,
    ) -> Result<LoginResponse, Status> {
        // Only a token may log in. Otherwise, a session could renew itself forever.
        let parent = secret.parse::<BearerToken>().ok().filter(|parent| !parent.is_session());
        let parent = parent.ok_or_else(|| Status::unauthenticated(InvalidToken.to_string()))?;
        let User { author, .. } = self.identify(&parent, client).await?;
        self.sessions.throttle_login(parent.id()).await?;

        let create = || {
            let store = self.raft.store();
            let bearer = parent.new_session([random::bits(), random::bits()]);
            let token = super::token::valid(store.token(parent.id()))?;
            super::token::check_login_method(&store, token)?;
            let TokenSession { hash, device, address, .. } = client.session(&bearer, device);
            let new = session::new(token, hash, SystemTime::now());
            Ok::<_, Status>((TokenSession { device, address, ..new }, bearer))
        };
        let (mut new, mut bearer) = create()?;
        if !self.store_login(parent.id(), &new).await {
            // Fall back to a session in this manager's memory. It gets a new key, because the first
            // session may still be committed.
            (new, bearer) = create()?;
            self.sessions.change_local(&self.raft.store(), |local| {
                let all = local.started.entry(parent.id()).or_default();
                session::add(all, new.clone(), SystemTime::now());
            });
        }

        self.audit.record_session(&author, "login");
        Ok(LoginResponse::Session(bearer, Some(session::time_left(&new, SystemTime::now()))))
    }

    /// Records the use of the user's session in the background, if that is due.
    pub(super) fn record_use(&self, user: &User) {
        let (Some(token), Some(used)) = (user.token, user.session.as_deref()) else { return };
        if !session::is_use_due(used, SystemTime::now())
            || !is_stored(&self.raft.store(), token, &used.hash)
        {
            return;
        }

        let mut uses = self.sessions.uses.lock();
        let now = self.sessions.created.elapsed();
        if uses.admit(used.hash.clone(), USE_RETRY_INTERVAL, Duration::ZERO, now).is_none() {
            return;
        }

        let session = Some(TokenSession { address: user.author.address.clone(), ..used.clone() });
        let request = RecordSessionUseRequest { token_id: token.to_string(), session };
        let mut leader = self.sessions.leader();
        shoal_spawn::task(async move {
            // A later call tries again.
            let _ = leader.record_session_use(request).await;
        });
    }

    /// Tries to commit a session. Returns whether this manager's store has it.
    async fn store_login(&self, token: TokenId, new: &TokenSession) -> bool {
        let request =
            RecordLoginRequest { token_id: token.to_string(), session: Some(new.clone()) };
        let mut leader = self.sessions.leader();
        let commit = async {
            leader.record_login(request).await.is_ok()
                && self.raft.store_until(|store| is_stored(store, token, &new.hash)).await
        };
        timeout(COMMIT_TIMEOUT, commit).await.unwrap_or(false)
    }

    /// Ends the dashboard session with the token `bearer`, and its open calls. Does nothing if the
    /// session has already ended.
    ///
    /// # Errors
    /// Returns `Unavailable` if other managers may still accept the session.
    pub async fn log_out(
        &self,
        bearer: &BearerToken,
        client: TokenClient<'_>,
    ) -> Result<(), Status> {
        let (author, ended) = match self.identify(bearer, client).await {
            Ok(User { author, session: Some(session), .. }) => (author, *session),
            Err(status) if status.code() != Code::Unauthenticated => return Err(status),
            _ => return Ok(()),
        };

        let token = bearer.id();
        let store = self.raft.store();
        self.sessions.change_local(&store, |local| {
            session::remove(local.started.entry(token).or_default(), &ended, SystemTime::now());
            local.ended.push((token, ended.clone()));
        });
        self.audit.record_session(&author, "logout");

        if !is_stored(&store, token, &ended.hash) {
            return Ok(());
        }
        let commit = shoal_spawn::task(self.clone().store_logout(token, ended));
        timeout(COMMIT_TIMEOUT, commit).await.map(drop).map_err(|_| {
            Status::unavailable(
                "the session has ended on this manager; the other managers accept it until this \
                 manager reaches a leader",
            )
        })
    }

    /// Commits a logout, retrying until it succeeds or Raft stops.
    async fn store_logout(self, token: TokenId, ended: TokenSession) {
        let request =
            RecordLogoutRequest { token_id: token.to_string(), session: Some(ended.clone()) };
        let mut leader = self.sessions.leader();
        while leader.record_logout(request.clone()).await.is_err() {
            let removed = self.raft.store_until(|store| !is_stored(store, token, &ended.hash));
            if timeout(LOGOUT_RETRY_INTERVAL, removed).await.is_ok() {
                return;
            }
        }
    }
}
