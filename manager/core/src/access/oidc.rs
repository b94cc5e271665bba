//! The settings of the OpenID Connect provider, and the records of its users.
//!
//! A user is identified by issuer and subject. The record keeps the claims that the rules name, so
//! that a change to the rules applies in the same commit, without the provider.

pub mod required;
pub mod rules;

use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use shoal_proto::TokenId;
use shoal_proto::api::time::{std_duration, system_time, timestamp};
use shoal_proto::v1::{
    Access, OidcIdentity, OidcProvider, RecordOidcLoginRequest, SetOidcProviderRequest,
    SetOidcProviderResponse, StoredOidcProvider, UserRole,
};

use super::token::TokenError;
use super::{session, user};
use crate::clock_random::Context;
use crate::store::{Changes, Cluster, Object, Store, Token};

/// The dashboard's path to which the provider redirects the browser.
pub const CALLBACK_PATH: &str = "/login/callback";
const MIN_SESSION_LIFETIME: Duration = Duration::from_secs(60);
const MAX_SESSION_LIFETIME: Duration = Duration::from_secs(30 * 86_400);
const MAX_SETTINGS_BYTES: usize = 64 << 10;
/// Maximum number of records of the provider's users. Those without sessions and tokens are evicted.
const MAX_USERS: usize = 2000;
const MAX_NAME_CHARS: usize = 100;

/// Invalid settings, or a login that cannot be recorded.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)] // the messages describe the variants
pub enum OidcError {
    #[error("the provider needs a client ID")]
    NoClientId,
    #[error(
        "the provider needs at least one rule, such as groups=ops, because other organizations \
         may have accounts at the same provider"
    )]
    NoRules,
    #[error("invalid condition {0:?}: expected CLAIM=PATTERN, such as groups=ops")]
    Condition(String),
    #[error(
        "rule {0} would match every account at the provider; add a condition such as groups=ops \
         or email=*@example.com"
    )]
    MatchesAll(usize),
    #[error(
        "the condition {0} also matches the addresses of other domains; write it like \
         email=*@example.com or email=*@*.example.com"
    )]
    OpenDomain(String),
    #[error("rule {0}: {1}")]
    Access(usize, TokenError),
    #[error("the session lifetime must be between 1 minute and 30 days")]
    Lifetime,
    #[error("the provider's settings exceed {MAX_SETTINGS_BYTES} bytes")]
    TooLarge,
    #[error("the single sign-on settings have changed in the meantime; start again")]
    Changed,
    #[error("{MAX_USERS} users are logged in through the provider, which is the limit")]
    TooManyUsers,
}

/// Returns the connected provider with its secrets.
#[must_use]
pub fn stored(store: &Store) -> Option<&StoredOidcProvider> {
    store.cluster()?.state.oidc.as_ref()
}

/// Returns the settings of the connected provider.
#[must_use]
pub fn provider(store: &Store) -> Option<&OidcProvider> {
    stored(store)?.provider.as_ref()
}

/// Returns the time from a login through `provider` until its session expires.
#[must_use]
pub fn session_lifetime(provider: &OidcProvider) -> Duration {
    provider.session_lifetime.as_ref().map_or(session::LIFETIME, std_duration)
}

fn users(store: &Store) -> impl Iterator<Item = &Arc<Token>> {
    store.tokens().filter(|record| record.identity().is_some())
}

/// Validates all settings but the issuer and the CAs, and puts the rules in canonical form.
///
/// # Errors
/// Fails for the first invalid setting.
pub fn validate(request: &mut SetOidcProviderRequest) -> Result<(), OidcError> {
    let secret_len = request.client_secret().len();
    let Some(provider) = &mut request.provider else { return Ok(()) };
    if provider.encoded_len() + secret_len > MAX_SETTINGS_BYTES {
        return Err(OidcError::TooLarge);
    }
    if provider.client_id.is_empty() {
        return Err(OidcError::NoClientId);
    }
    if !(MIN_SESSION_LIFETIME..=MAX_SESSION_LIFETIME).contains(&session_lifetime(provider)) {
        return Err(OidcError::Lifetime);
    }
    rules::validate(&mut provider.rules)
}

/// Stores [validated](validate) settings, and applies them to the provider's users.
///
/// # Errors
/// Fails if the settings are not those that the request expects.
pub fn configure(
    store: &Store,
    context: &mut Context<'_>,
    changes: &mut Changes,
    request: &SetOidcProviderRequest,
) -> Result<SetOidcProviderResponse, OidcError> {
    let old = provider(store);
    let new = request.provider.as_ref();
    if request.previous_provider.as_ref().is_some_and(|previous| Some(previous) != old) {
        return Err(OidcError::Changed);
    }

    // Subjects, claims and the secret are specific to the client.
    let with_same_client = new.filter(|new| {
        old.is_some_and(|old| old.issuer == new.issuer && old.client_id == new.client_id)
    });
    let mut cluster = Cluster::clone(store.cluster().ok_or(OidcError::Changed)?);
    let secrets = cluster.state.oidc.take().filter(|_| with_same_client.is_some());
    let secrets = secrets.unwrap_or_else(|| StoredOidcProvider {
        flow_key: new_flow_key(context),
        ..StoredOidcProvider::default()
    });
    cluster.state.oidc = new.map(|new| StoredOidcProvider {
        provider: Some(new.clone()),
        client_secret: request.client_secret.clone().unwrap_or(secrets.client_secret),
        flow_key: secrets.flow_key,
    });
    changes.update(context, cluster);

    let mut response = update_users(store, with_same_client, context, changes);
    if new.is_some_and(|new| new.required) {
        response.removed_users.extend(required::end_other_logins(store, context, changes));
    }
    Ok(response)
}

/// Generates the key from which the managers derive the secrets of a login in progress.
pub(crate) fn new_flow_key(context: &mut Context<'_>) -> Vec<u8> {
    [context.bits().to_le_bytes(), context.bits().to_le_bytes()].concat()
}

/// Applies the rules of `provider` to its users. Without a provider, removes all of them.
fn update_users(
    store: &Store,
    provider: Option<&OidcProvider>,
    context: &Context<'_>,
    changes: &mut Changes,
) -> SetOidcProviderResponse {
    let mut response = SetOidcProviderResponse::default();
    for old in users(store) {
        let Some(new) = provider.and_then(|provider| reevaluate(provider, old)) else {
            response.removed_users.push(old.short_name().to_owned());
            changes.delete(&Object::Token(Arc::clone(old)));
            continue;
        };
        if new.access != old.access {
            response.changed_users.push(user::describe(store, &new, context.now));
        }
        if new != **old {
            changes.update(context, new);
        }
    }
    response
}

/// Returns a user under the settings of `provider`, or `None` if no rule matches.
fn reevaluate(provider: &OidcProvider, user: &Token) -> Option<Token> {
    let access = rules::evaluate(&provider.rules, &user.identity()?.claims)?;
    let mut user = Token { access, ..user.clone() };
    for session in &mut user.sessions {
        let limit = system_time(&session.created_at?) + session_lifetime(provider);
        // A shorter lifetime applies to existing sessions, but a longer one does not extend them.
        session.expires_at = Some(timestamp(limit.min(system_time(&session.expires_at?))));
    }
    Some(user)
}

/// Starts a session for a verified identity, and returns the ID of its user. If no rule matches,
/// returns `None` and ends the user's sessions on other devices too.
///
/// # Errors
/// Fails if the identity was verified for another provider, or there are too many users.
pub fn log_in(
    store: &Store,
    context: &mut Context<'_>,
    changes: &mut Changes,
    request: &RecordOidcLoginRequest,
) -> Result<Option<TokenId>, OidcError> {
    let identity = request.identity.clone().unwrap_or_default();
    let now = context.now;
    let provider = provider(store)
        .filter(|provider| {
            provider.issuer == identity.issuer && provider.client_id == request.client_id
        })
        .ok_or(OidcError::Changed)?;

    let old = users(store).find(|user| {
        user.identity().is_some_and(|known| {
            known.issuer == identity.issuer && known.subject == identity.subject
        })
    });
    let Some(access) = rules::evaluate(&provider.rules, &identity.claims) else {
        if let Some(old) = old {
            lock_out(store, old, identity, context, changes);
        }
        return Ok(None);
    };

    if old.is_none() && users(store).count() >= MAX_USERS {
        let idle = users(store).find(|record| {
            session::live(record, now).next().is_none()
                && user::created_tokens(store, record, now).is_empty()
        });
        changes.delete(&Object::Token(Arc::clone(idle.ok_or(OidcError::TooManyUsers)?)));
    }

    let mut user = match old {
        Some(old) => Token { access, ..Token::clone(old) },
        None => user::new_record(context, &unused_name(store, &request.name), access),
    };
    user.user.get_or_insert_default().identity = Some(identity);
    let new = request.session.clone().unwrap_or_default();
    session::add(&mut user.sessions, session::started(new, now, session_lifetime(provider)), now);
    let id = user.id;
    changes.put(context, user);
    Ok(Some(id))
}

/// Removes a user whose new `identity` matches no rule. A user who has created tokens stays as a
/// viewer without sessions, because an admin must decide about those tokens in the removal.
fn lock_out(
    store: &Store,
    old: &Arc<Token>,
    identity: OidcIdentity,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    if user::created_tokens(store, old, context.now).is_empty() {
        changes.delete(&Object::Token(Arc::clone(old)));
        return;
    }

    let access = Access { role: UserRole::Viewer.into(), ..Access::default() };
    let mut locked = Token { access, sessions: Vec::new(), ..Token::clone(old) };
    locked.user.get_or_insert_default().identity = Some(identity);
    changes.update(context, locked);
}

/// Turns the provider's name for a user into a valid name. Users can often choose that name, so it
/// never selects an existing record.
fn unused_name(store: &Store, wanted: &str) -> String {
    let to_valid_char =
        |c: char| if c.is_ascii_alphanumeric() || "@_.".contains(c) { c } else { '-' };
    let start = wanted.trim_start_matches(|c: char| !c.is_ascii_alphanumeric());
    let base: String = start.chars().map(to_valid_char).take(MAX_NAME_CHARS).collect();
    let base = if base.is_empty() { "user" } else { base.as_str() };

    let mut name = base.to_owned();
    let mut number = 1;
    while user::find(store, &name).is_ok() {
        number += 1;
        name = format!("{base}-{number}");
    }
    name
}

#[cfg(test)]
mod tests;
