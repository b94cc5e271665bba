//! Users, and the links that enroll their browsers.
//!
//! A user is a token record without a secret of its own, named `user:NAME`. Its only keys are its
//! [sessions](super::session), so roles, quotas and revocation work as they do for tokens.

pub mod link;
pub mod sessions;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::TokenId;
use shoal_proto::api::time::{system_time, timestamp};
use shoal_proto::v1::{Access, LoginMethod, StoredUser, UserAccount};

use super::session;
use super::token::{self, TokenError};
use crate::clock_random::Context;
use crate::rules::lookup::LookupError;
use crate::rules::name::is_name;
use crate::store::{Meta, Store, Token, USER_PREFIX};

/// The reason why a request about a user fails.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)] // the messages describe the variants
pub enum UserError {
    #[error(
        "invalid user name {0:?}: expected up to 128 letters, digits, '@', '_', '.' and '-', \
         starting with a letter or digit"
    )]
    Name(String),
    #[error("user {0} already exists; create a new login link instead (\"ctl user link {0}\")")]
    Exists(String),
    #[error(
        "user {0} logs in through single sign-on, so the rules decide their permissions and they \
         need no link; check the rules (\"ctl oidc show\")"
    )]
    NotInvited(String),
    #[error(
        "the access of user {0} has expired; an admin can renew it (\"ctl user update {0} \
         --access-expires DURATION\")"
    )]
    Expired(String),
    #[error("you are not logged in as an invited user; name the user who needs the link")]
    NoUser,
    #[error("this needs a login at the cluster's own dashboard; open its URL and log in")]
    NoSession,
    #[error("permission denied: the links and sessions of other users need the admin role")]
    NotOwner,
    #[error("a link's lifetime must be longer than 0s and at most 30 days")]
    LinkLifetime,
    #[error(
        "this link has been used, has expired or was canceled; get a new link from an admin, or \
         from a device on which you are logged in"
    )]
    InvalidLink,
    #[error(
        "user {user} has created tokens that still work: {names}; choose whether to revoke them \
         (\"ctl user rm {user}\" with --revoke-tokens or --keep-tokens)",
        names = .tokens.join(", ")
    )]
    HasTokens { user: String, tokens: Vec<String> },
    #[error("name either a session or a user")]
    SessionSelector,
    #[error(transparent)]
    Access(#[from] TokenError),
    #[error(transparent)]
    Lookup(#[from] LookupError),
}

/// The sender of a request that users may make about themselves.
#[derive(Debug, Clone, Copy, Default)]
pub struct Caller<'a> {
    /// The name in events, such as `user:ann`.
    pub name: &'a str,
    /// The key digest of the caller's session. Empty without a session.
    pub session_hash: &'a [u8],
    /// Whether the caller may act for other users.
    pub is_admin: bool,
}

impl Caller<'_> {
    /// Returns whether `record` is the caller's. A user's session must still exist, because the
    /// manager that authenticated it may have missed its end, and a name can be reused.
    fn owns(&self, record: &Token, now: SystemTime) -> bool {
        let uses_token = record.user.is_none() && self.session_hash.is_empty();
        let has_session =
            || session::live(record, now).any(|session| session.hash == self.session_hash);
        record.author_name() == self.name && (uses_token || has_session())
    }

    fn may_manage(&self, record: &Token, now: SystemTime) -> bool {
        self.is_admin || self.owns(record, now)
    }
}

/// Finds a user by `NAME` or `user:NAME`.
///
/// # Errors
/// Fails if there is no such user.
pub fn find<'a>(store: &'a Store, name: &str) -> Result<&'a Arc<Token>, LookupError> {
    let name = name.strip_prefix(USER_PREFIX).unwrap_or(name);
    let found = store.token_by_name(&format!("{USER_PREFIX}{name}"));
    found.ok_or_else(|| LookupError::Missing { kind: "user", name: name.to_owned() })
}

pub(super) fn new_record(context: &mut Context<'_>, name: &str, access: Access) -> Token {
    Token {
        id: TokenId::from_random(context.bits()),
        meta: Meta::default(),
        name: format!("{USER_PREFIX}{name}"),
        access,
        expires_at: None,
        created_by: String::new(),
        // No key has an empty digest.
        hash: Vec::new(),
        sessions: Vec::new(),
        user: Some(StoredUser::default()),
    }
}

/// Returns the record of a new invited user, who has no link yet.
///
/// # Errors
/// Fails if the name is invalid or in use, or the permissions are invalid.
pub fn invite(
    store: &Store,
    context: &mut Context<'_>,
    caller: Caller<'_>,
    name: &str,
    access: Access,
) -> Result<Token, UserError> {
    // User names follow the rules for other names, but may also contain '@'.
    if !is_name(&name.replace('@', "-")) {
        return Err(UserError::Name(name.to_owned()));
    }
    if find(store, name).is_ok() {
        return Err(UserError::Exists(name.to_owned()));
    }
    let record = new_record(context, name, token::validate_access(access)?);
    Ok(Token { created_by: caller.name.to_owned(), ..record })
}

/// Makes the access of `user` end after `lifetime`, or never if that is zero. The sessions and the link
/// of a user who has expired stay ended.
pub fn set_expiry(user: &mut Token, lifetime: Duration, now: SystemTime) {
    if check_unexpired(user, now).is_err() {
        user.sessions.clear();
        user.user.get_or_insert_default().link = None;
    }
    user.expires_at = (!lifetime.is_zero()).then(|| timestamp(now + lifetime));
}

/// Checks that the access of `user` has not ended.
///
/// # Errors
/// Fails if it has.
pub fn check_unexpired(user: &Token, now: SystemTime) -> Result<(), UserError> {
    match &user.expires_at {
        Some(end) if system_time(end) <= now => {
            Err(UserError::Expired(user.short_name().to_owned()))
        }
        _ => Ok(()),
    }
}

/// Checks that an admin, and not the OIDC provider, decides about `user`.
///
/// # Errors
/// Fails for a user of the provider.
pub fn check_invited(user: &Token) -> Result<(), UserError> {
    match user.login_method() {
        LoginMethod::Invitation => Ok(()),
        _ => Err(UserError::NotInvited(user.short_name().to_owned())),
    }
}

/// Returns the unexpired API tokens that `user` has created, directly or with such a token.
#[must_use]
pub fn created_tokens<'a>(store: &'a Store, user: &Token, now: SystemTime) -> Vec<&'a Arc<Token>> {
    let mut created: Vec<&Arc<Token>> = Vec::new();
    // A token that is older than its creator comes from an earlier token of the same name. A user
    // who was removed and has returned is still the same person.
    let mut creators = vec![(user.author_name(), 0)];
    while let Some((creator, since)) = creators.pop() {
        for token in store.tokens().filter(|token| token.user.is_none()) {
            if token.created_by == creator && token.meta.created_version > since {
                creators.push((token.author_name(), token.meta.created_version));
                created.push(token);
            }
        }
    }

    created.retain(|token| token.expires_at.is_none_or(|expiry| system_time(&expiry) > now));
    created.sort_by(|left, right| left.name.cmp(&right.name));
    created
}

/// Checks that `user` leaves no token behind about which nobody has decided.
///
/// # Errors
/// Fails if the user has [created tokens](created_tokens).
pub fn check_no_tokens(store: &Store, user: &Token, now: SystemTime) -> Result<(), UserError> {
    let tokens = token_names(store, user, now);
    if tokens.is_empty() {
        return Ok(());
    }
    Err(UserError::HasTokens { user: user.short_name().to_owned(), tokens })
}

fn token_names(store: &Store, user: &Token, now: SystemTime) -> Vec<String> {
    created_tokens(store, user, now).iter().map(|token| token.name.clone()).collect()
}

/// Returns a user as the API shows it.
#[must_use]
pub fn describe(store: &Store, user: &Token, now: SystemTime) -> UserAccount {
    let used = session::live(user, now).filter_map(|session| session.used_at);
    let invited =
        store.tokens().filter(|record| record.created_by == user.name && record.user.is_some());

    UserAccount {
        name: user.short_name().to_owned(),
        meta: Some((&user.meta).into()),
        access: Some(user.access.clone()),
        method: user.login_method().into(),
        invited_by: user.created_by.clone(),
        subject: user.identity().map(|identity| identity.subject.clone()).unwrap_or_default(),
        sessions: session::live(user, now).count() as u32,
        used_at: used.max_by_key(|time| time.seconds),
        link_expires_at: link::usable(store, user, now).and_then(|link| link.expires_at),
        created_tokens: token_names(store, user, now),
        invited_users: invited.map(|record| record.short_name().to_owned()).collect(),
        expires_at: user.expires_at,
    }
}

#[cfg(test)]
mod tests;
