//! Creates and changes sources.

use std::collections::BTreeMap;

use shoal_proto::api::grant::CONSTRAINT_PREFIX;
use shoal_proto::git_url::{GitScheme, GitUrl};
use shoal_proto::v1::{GitSecrets, GitSourceSpec, SetGitSourceRequest};

use super::requests::{
    MAX_EDITORS, add_editor, new_webhook_secret, next_generation, require_grants, resume,
    set_owner_name, untrusted_editors,
};
use super::{
    Caller, SourceError, additions, blank, branches, check_syncs_allowed, commit_status,
    copy_credentials, find, follow, job_settings, validate,
};
use crate::access::{Denied, Policy, token};
use crate::clock_random::Context;
use crate::store::{GitSource, Store};

/// An SSH key pair in OpenSSH format.
#[derive(Clone, Default)]
pub struct DeployKey {
    /// The contents of the key file.
    pub private: String,
    /// One line for `authorized_keys`.
    pub public: String,
}

/// Returns whether [`edited`] needs a new deploy key for `request`.
#[must_use]
pub fn needs_deploy_key(store: &Store, request: &SetGitSourceRequest, caller: Caller<'_>) -> bool {
    let old = store.git_source(&request.stack).or_else(|| store.git_source(&request.copy_from));
    let Some(spec) = request.spec.as_ref().or(old.map(|old| &old.spec)) else { return false };
    // The old key may open other repositories, which a deployer must not read.
    let is_kept = old.is_some_and(|old| {
        is_ssh(&old.spec) && (caller.access.is_none() || old.spec.url == spec.url)
    });
    is_ssh(spec) && (request.rotate_deploy_key || !is_kept)
}

fn is_ssh(spec: &GitSourceSpec) -> bool {
    spec.url.parse::<GitUrl>().is_ok_and(|url| url.scheme == GitScheme::Ssh)
}

/// Stores the source that [`edited`] returns.
#[cfg(test)]
pub(crate) fn set(
    store: &Store,
    request: &SetGitSourceRequest,
    key: Option<&DeployKey>,
    caller: Caller<'_>,
    context: &mut Context<'_>,
    changes: &mut crate::store::Changes,
) -> Result<(), SourceError> {
    let source = edited(store, request, key, caller, context)?;
    changes.put(context, source);
    Ok(())
}

/// Returns the source as `request` creates or changes it. `key` must be set if the request [needs one](needs_deploy_key).
///
/// # Errors
/// Fails if the result is invalid, or would give a deployer more than the deployer has.
pub fn edited(
    store: &Store,
    request: &SetGitSourceRequest,
    key: Option<&DeployKey>,
    caller: Caller<'_>,
    context: &mut Context<'_>,
) -> Result<GitSource, SourceError> {
    check_syncs_allowed(store)?;
    validate::stack(&request.stack)?;

    let old = starting_point(store, request, caller, context)?;
    let is_new = old.meta.version == 0;
    let has_other_generation =
        request.expected_generation.is_some_and(|expected| expected != old.status.generation);
    // The caller has decided on an earlier state whether to generate a key.
    if has_other_generation || needs_deploy_key(store, request, caller) != key.is_some() {
        return Err(SourceError::Stale(request.stack.clone()));
    }
    require_grants(store, &old, caller, "changing")?;

    let request = &additions::with_domain_grants(store, request, caller)?;
    let mut new = old.clone();
    set_spec(&mut new, request, caller)?;
    job_settings::apply(&old.spec, &mut new.spec, caller)?;
    if request.spec.is_some() {
        new.status.approval_required_by_deployer =
            new.spec.require_approval && is_deployers_requirement(&old, caller);
    }
    set_grants(store, &mut new, request, caller)?;
    set_secrets(&mut new, request, key)?;
    additions::set(&mut new, request)?;
    additions::check_deployable(store, &old, &new)?;
    follow::configure(store, &old, &mut new, request.follow.as_ref(), caller)?;
    branches::configure(store, &old, &mut new, request, caller)?;

    let has_new_settings = is_new || has_other_settings(&old, &new);
    let has_new_grants = new.status.grants != old.status.grants;
    let is_foreign = !is_new && old.status.configured_by != caller.name;
    if caller.access.is_some() && is_foreign && has_new_settings {
        add_editor(&mut new, caller.name);
    }
    if request.sync.is_some() || has_new_settings || has_new_grants {
        next_generation(&mut new, request.sync.as_ref(), context)?;
    }

    if request.sync.is_some() {
        resume(store, &mut new, caller)?;
    }
    if request.rotate_webhook_secret || new.secrets.webhook_secret.is_empty() {
        new.secrets.webhook_secret = new_webhook_secret(context);
    }
    commit_status::configure(&mut new, &old.spec, request.forge.as_ref(), caller)?;
    Ok(new)
}

/// Returns whether `new` would deploy its commit otherwise than `old`. The poll interval and the settings
/// of previews have no part in that.
fn has_other_settings(old: &GitSource, new: &GitSource) -> bool {
    let spec = GitSourceSpec { poll_interval: old.spec.poll_interval, ..new.spec.clone() };
    let preview_variables = old.secrets.preview_variables.clone();
    let secrets = GitSecrets { preview_variables, ..new.secrets.clone() };
    (&spec, &secrets, &new.status.domains, &new.status.follow)
        != (&old.spec, &old.secrets, &old.status.domains, &old.status.follow)
}

/// Returns whether a deployer may lift `require_approval` after the caller has stored a spec with it.
/// An admin who does so takes the requirement over.
fn is_deployers_requirement(old: &GitSource, caller: Caller<'_>) -> bool {
    let was_open = !old.spec.require_approval || old.status.approval_required_by_deployer;
    caller.access.is_some() && was_open
}

/// Stores the grants, variables and secret files with which a reviewer answers a waiting commit.
pub(super) fn add_answers(
    store: &Store,
    source: &mut GitSource,
    answers: &SetGitSourceRequest,
    caller: Caller<'_>,
) -> Result<(), SourceError> {
    let old_secrets = source.secrets.clone();
    set_grants(store, source, answers, caller)?;
    set_secrets(source, answers, None)?;
    additions::set(source, answers)?;

    let is_foreign = source.status.configured_by != caller.name;
    if caller.access.is_some() && is_foreign && source.secrets != old_secrets {
        add_editor(source, caller.name);
    }
    Ok(())
}

/// Returns the source that `request` changes, which need not be stored yet.
fn starting_point(
    store: &Store,
    request: &SetGitSourceRequest,
    caller: Caller<'_>,
    context: &mut Context<'_>,
) -> Result<GitSource, SourceError> {
    let stack = request.stack.clone();
    let is_copy = !request.copy_from.is_empty();
    match store.git_source(&stack) {
        Some(_) if is_copy => Err(SourceError::Exists(stack)),
        Some(old) => branches::check_not_preview(old).map(|()| GitSource::clone(old)),
        None if is_copy => copy(store, request, caller, context),
        None if request.spec.is_some() => Ok(blank(&stack, context)),
        None => Err(SourceError::Missing(stack)),
    }
}

/// Returns a new source with the settings and the credentials of `request.copy_from`. It has none of
/// the values and grants that belong to that environment.
fn copy(
    store: &Store,
    request: &SetGitSourceRequest,
    caller: Caller<'_>,
    context: &mut Context<'_>,
) -> Result<GitSource, SourceError> {
    let stack = request.copy_from.clone();
    if let Some(access) = caller.access.filter(|own| !Policy::new(store, own).manages(&stack)) {
        return Err(Denied::Stack { stack, own: access.stacks.join(", ") }.into());
    }
    let original = find(store, &request.copy_from)?;
    branches::check_not_preview(original)?;
    require_grants(store, original, caller, "copying")?;

    let mut source = blank(&request.stack, context);
    source.spec.clone_from(&original.spec);
    copy_credentials(original, &mut source);
    source.status.configured_by = caller.name.to_owned();
    source.status.approval_required_by_deployer =
        caller.access.is_some() && source.spec.require_approval;
    source.owner = caller.access.cloned();
    if caller.access.is_none() {
        commit_status::copy(original, &mut source);
    }
    Ok(source)
}

/// Replaces the spec. Fails if the stored token would go to a destination that the caller may not
/// choose. A caller who changes the URL becomes the source's owner.
fn set_spec(
    source: &mut GitSource,
    request: &SetGitSourceRequest,
    caller: Caller<'_>,
) -> Result<(), SourceError> {
    let Some(new) = &request.spec else { return Ok(()) };
    validate::spec(new)?;
    let old = std::mem::replace(&mut source.spec, new.clone());
    if is_ssh(new) {
        source.secrets.token.clear();
    }

    if !source.secrets.token.is_empty() && request.token.is_none() {
        let is_safe = match caller.access {
            // A deployer must keep the URL and the CA, and an admin only the server.
            Some(_) => (&old.url, &old.ca_pem) == (&new.url, &new.ca_pem),
            None => old.url.parse::<GitUrl>()?.has_same_server(&new.url.parse()?),
        };
        if !is_safe {
            return Err(SourceError::TokenRedirected);
        }
    }

    if old.url != new.url {
        set_owner_name(source, caller);
        source.owner = caller.access.cloned();
    }
    Ok(())
}

/// Adds and removes the grants that the caller may give. New grants are refused if deployers who could
/// gain access by them may have edited the source, unless the request trusts those edits.
fn set_grants(
    store: &Store,
    source: &mut GitSource,
    request: &SetGitSourceRequest,
    caller: Caller<'_>,
) -> Result<(), SourceError> {
    let mut access = source.access();
    if let Some(name) = request.remove_grants.iter().find(|grant| !access.grants.contains(grant)) {
        return Err(SourceError::NoSuchEntry { kind: "grant", name: name.clone() });
    }
    access.grants.retain(|grant| !request.remove_grants.contains(grant));
    access.grants.extend_from_slice(&request.add_grants);
    let grants = token::validate_source_access(access)?.grants;
    let mut added = grants.clone();
    added.retain(|grant| !source.status.grants.contains(grant));
    let changed = added.iter().chain(&request.remove_grants).map(String::as_str);
    let refused =
        Vec::from_iter(changed.filter(|grant| !additions::may_give(store, caller, grant)));
    if !refused.is_empty() {
        let subject = format!(
            "changing the grants {} of a Git source, which are not host names that you hold,",
            refused.join(", ")
        );
        return Err(Denied::Admin { subject }.into());
    }

    added.retain(|grant| !grant.starts_with(CONSTRAINT_PREFIX));
    if request.trust_edits && caller.access.is_none() {
        source.status.edited_by.clear();
    } else if caller.access.is_none() && !added.is_empty() {
        let users = untrusted_editors(store, source, &added);
        if !users.is_empty() {
            let rest = if users.len() > MAX_EDITORS { " and others" } else { "" };
            let users = Vec::from_iter(users.into_iter().take(MAX_EDITORS)).join(", ") + rest;
            let stack = request.stack.clone();
            let grants = added.join(", ");
            return Err(SourceError::Edited { stack, users, grants });
        }
    }

    source.status.grants = grants;
    Ok(())
}

fn set_secrets(
    source: &mut GitSource,
    request: &SetGitSourceRequest,
    key: Option<&DeployKey>,
) -> Result<(), SourceError> {
    let secrets = &mut source.secrets;
    let is_ssh = is_ssh(&source.spec);
    if let Some(token) = &request.token {
        secrets.token.clone_from(token);
    }
    let is_mismatched = if is_ssh { !secrets.token.is_empty() } else { request.rotate_deploy_key };
    if is_mismatched {
        let expected = "a token for an HTTP(S) URL, and a deploy key for an SSH URL";
        return Err(SourceError::Invalid { field: "credentials".to_owned(), expected });
    }

    if key.is_some() || !is_ssh {
        let key = key.cloned().unwrap_or_default();
        secrets.private_key = key.private;
        source.status.deploy_key = key.public;
    }

    update("variable", &mut secrets.variables, &request.set_variables, &request.remove_variables)?;
    update(
        "variable for previews",
        &mut secrets.preview_variables,
        &request.set_preview_variables,
        &request.remove_preview_variables,
    )?;
    update(
        "secret file",
        &mut secrets.files,
        &request.set_secret_files,
        &request.remove_secret_files,
    )?;
    validate::secrets(secrets, &source.spec.directory)
}

fn update<T: Clone>(
    kind: &'static str,
    entries: &mut BTreeMap<String, T>,
    set: &BTreeMap<String, T>,
    remove: &[String],
) -> Result<(), SourceError> {
    // Compose files usually write a path as `./NAME`.
    let key = |name: &String| name.trim_start_matches("./").to_owned();
    for name in remove.iter().map(key) {
        entries.remove(&name).ok_or(SourceError::NoSuchEntry { kind, name })?;
    }
    entries.extend(set.iter().map(|(name, value)| (key(name), value.clone())));
    Ok(())
}
