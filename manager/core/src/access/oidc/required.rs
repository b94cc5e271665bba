//! The setting that requires single sign-on.
//!
//! While it is on, only the provider's users have sessions. API tokens remain for programs, but a
//! remote admin cannot obtain one, because it would outlast the admin's account at the provider.
//! Clients of the Unix socket are not limited, so the setting cannot lock everyone out.

use shoal_proto::v1::{LoginMethod, OidcProvider};

use super::provider;
use crate::clock_random::Context;
use crate::store::{Change, Changes, Object, Store, Token};

/// A login or a change that the setting forbids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)] // the messages describe the variants
pub enum SsoRequired {
    #[error("this cluster requires single sign-on; log in through its provider")]
    Login,
    #[error(
        "this cluster requires single sign-on, so it has no invitations or login links; give \
         access with a rule (\"ctl oidc add-rule\")"
    )]
    Invitation,
    #[error(
        "permission denied: this cluster requires single sign-on, so {0} needs the agent's socket; \
         run the command on a manager, or with \"ctl -H ssh://MANAGER\""
    )]
    Remote(&'static str),
}

/// Returns whether people must log in through the provider.
#[must_use]
pub fn is_on(store: &Store) -> bool {
    provider(store).is_some_and(|provider| provider.required)
}

/// Checks that `record` may have sessions.
///
/// # Errors
/// Fails for an API token or an invited user while single sign-on is required.
pub fn check_session(store: &Store, record: &Token) -> Result<(), SsoRequired> {
    match is_on(store) && record.login_method() != LoginMethod::Oidc {
        true => Err(SsoRequired::Login),
        false => Ok(()),
    }
}

/// Checks that `changes` creates no way in besides the provider. `is_local` says whether their author
/// uses the Unix socket.
///
/// # Errors
/// Returns the first change that is forbidden while single sign-on is required.
pub fn check_changes(store: &Store, is_local: bool, changes: &Changes) -> Result<(), SsoRequired> {
    let Some(current) = provider(store).filter(|provider| provider.required) else { return Ok(()) };
    for change in changes.as_slice() {
        match change {
            Change::Put { object: Object::Token(new), .. } => check_record(store, is_local, new)?,
            Change::Put { object: Object::Cluster(new), .. } if !is_local => {
                let new = new.state.oidc.as_ref().and_then(|stored| stored.provider.as_ref());
                if !new.is_some_and(|new| keeps_requirement(current, new)) {
                    return Err(SsoRequired::Remote("ending that or replacing the provider"));
                }
            }
            _ => {}
        }
    }
    Ok(())
}

fn check_record(store: &Store, is_local: bool, new: &Token) -> Result<(), SsoRequired> {
    let old = store.token(new.id);
    let has_new_access = old.is_none_or(|old| old.access != new.access);
    match new.login_method() {
        LoginMethod::Oidc => Ok(()),
        LoginMethod::Invitation if old.is_none() || has_link(new) => Err(SsoRequired::Invitation),
        _ if !new.sessions.is_empty() => Err(SsoRequired::Login),
        LoginMethod::Token if has_new_access && !is_local => {
            Err(SsoRequired::Remote("creating or changing an API token"))
        }
        _ => Ok(()),
    }
}

fn keeps_requirement(old: &OidcProvider, new: &OidcProvider) -> bool {
    new.required
        && new.issuer == old.issuer
        && new.client_id == old.client_id
        && new.ca_pem == old.ca_pem
}

fn has_link(record: &Token) -> bool {
    record.user.as_ref().is_some_and(|user| user.link.is_some())
}

/// Ends the sessions and links of invited users and API tokens. Returns their names.
pub(super) fn end_other_logins(
    store: &Store,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Vec<String> {
    let mut names = Vec::new();
    for old in store.tokens().filter(|record| record.login_method() != LoginMethod::Oidc) {
        if old.sessions.is_empty() && !has_link(old) {
            continue;
        }

        let mut new = Token { sessions: Vec::new(), ..Token::clone(old) };
        match &mut new.user {
            Some(user) => {
                user.link = None;
                names.push(old.short_name().to_owned());
            }
            None => names.push(old.author_name()),
        }
        changes.update(context, new);
    }
    names
}
