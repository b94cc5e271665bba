//! Checks and stores the settings of a source's previews.
//!
//! A branch's author reads all that its preview has. Only admins therefore choose that, and
//! nothing of it may be production's.

use std::sync::Arc;

use shoal_proto::spec::route::check_host;
use shoal_proto::text::secret::is_secret;
use shoal_proto::v1::{GitPreviewSettings, GitPreviews, SetGitSourceRequest};

use super::{names, settings_of};
use crate::git_source::validate::{self, require};
use crate::git_source::{Caller, SourceError, require_admin};
use crate::ingress::dns::wildcard;
use crate::rules::version::Feature;
use crate::store::{GitSource, Stack, Store};

const FEATURE: Feature = Feature { name: "--preview", since: 12 };
const MAX_LIMIT: u32 = 50;
const MAX_PATTERNS: usize = 20;
/// Length from which a secret is also recognized as a part of a value, as in a database's URL.
const MIN_EMBEDDED_LEN: usize = 8;

/// Applies the settings of previews in `request` to `new`, which the same request has made of `old`.
pub(in crate::git_source) fn configure(
    store: &Store,
    old: &GitSource,
    new: &mut GitSource,
    request: &SetGitSourceRequest,
    caller: Caller<'_>,
) -> Result<(), SourceError> {
    let has_new_variables = new.secrets.preview_variables != old.secrets.preview_variables;
    let is_moved = new.status.previews.is_some() && new.spec.url != old.spec.url;
    if request.previews.is_none() && !has_new_variables && !is_moved {
        return Ok(());
    }
    require_admin(caller, "changing the previews of a Git source, or their repository,")?;

    match &request.previews {
        Some(settings) if settings.branches.is_empty() => {
            new.status.previews = None;
            new.secrets.preview_variables.clear();
        }
        Some(settings) => new.status.previews = Some(select(store, new, settings)?),
        None => require(new.status.previews.is_some(), "variables for previews", "--preview too")?,
    }

    let patterns = |source| settings_of(source).map(|settings| settings.branches.clone());
    if is_moved || patterns(old) != patterns(new) {
        new.environment.has_seen_branches = false;
        new.environment.seen_branches.clear();
    }
    if let Some(previews) = &mut new.status.previews {
        previews.variables = new.secrets.preview_variables.keys().cloned().collect();
    }
    check_values(store, new)
}

fn select(
    store: &Store,
    source: &GitSource,
    settings: &GitPreviewSettings,
) -> Result<GitPreviews, SourceError> {
    FEATURE.require(store)?;
    let mut settings = settings.clone();
    settings.domain.make_ascii_lowercase();
    for name in &mut settings.inherit {
        *name = name.trim_start_matches("./").to_owned();
    }
    settings.inherit.sort();
    settings.inherit.dedup();

    let is_pattern = |text: &String| {
        !text.is_empty()
            && !text.starts_with("refs/")
            && validate::is_reference(&text.replace('*', "x"))
    };
    let are_patterns =
        settings.branches.len() <= MAX_PATTERNS && settings.branches.iter().all(is_pattern);
    require(are_patterns, "branches", "at most 20 names such as feature/*")?;
    // The longest host of a preview has one label of 63 characters before the domain.
    let is_domain = check_host(&format!("{}.{}", "x".repeat(63), settings.domain)).is_ok();
    let field = format!("preview domain {:?}", settings.domain);
    require(is_domain, &field, "a DNS name such as preview.example.com (--preview-domain)")?;
    require(settings.limit <= MAX_LIMIT, "limit of previews", "at most 50")?;

    let data_stack_id = match settings.data.as_str() {
        "" => String::new(),
        name => select_data(store, source, name)?.id.to_string(),
    };
    let old = source.status.previews.clone().unwrap_or_default();
    Ok(GitPreviews { settings: Some(settings), data_stack_id, ..old })
}

fn select_data<'a>(
    store: &'a Store,
    source: &GitSource,
    name: &str,
) -> Result<&'a Arc<Stack>, SourceError> {
    let is_production =
        |name: &str| production(store, source).iter().any(|own| own.status.stack == name);
    let origin = |stack: &'a Arc<Stack>| stack.spec.clone_origin.as_ref();
    let reason = match store.stack_by_name(name).filter(|stack| !stack.removing) {
        _ if is_production(name) => {
            "every user who can push a branch could read it; name a stack with test data, such as one that \
             this stack follows"
        }
        None => "there is no such stack",
        Some(stack) if origin(stack).is_some_and(|origin| origin.preview.is_some()) => {
            "it is a preview"
        }
        Some(stack) if origin(stack).is_some_and(|origin| is_production(&origin.stack)) => {
            "it is a clone, and has the data and the secrets of its original"
        }
        Some(stack) => return Ok(stack),
    };
    Err(unshareable(format!("the data of stack {name}"), reason))
}

/// Returns the sources of which the previews of `parent` may have nothing: those that follow it, also
/// through others, or else `parent` itself.
fn production<'a>(store: &'a Store, parent: &'a GitSource) -> Vec<&'a GitSource> {
    let mut found = Vec::new();
    let mut next = vec![parent];
    while let Some(current) = next.pop() {
        let id = current.id.to_string();
        let followers = store.git_sources().filter(|other| {
            other.id != parent.id && other.status.follow.iter().any(|follow| follow.source_id == id)
        });
        for follower in followers {
            found.push(&**follower);
            next.push(follower);
        }
    }

    if found.is_empty() { vec![parent] } else { found }
}

/// Returns the stack whose data the new previews of `parent` get, unless it has been removed or has
/// become production.
pub(super) fn data_stack<'a>(store: &'a Store, parent: &GitSource) -> Option<&'a Arc<Stack>> {
    let previews = parent.status.previews.as_ref()?;
    let stack = select_data(store, parent, &previews.settings.as_ref()?.data).ok()?;
    (stack.id.to_string() == previews.data_stack_id).then_some(stack)
}

/// Checks that previews can get each value that `source` names for them.
fn check_values(store: &Store, source: &GitSource) -> Result<(), SourceError> {
    let Some(settings) = settings_of(source) else { return Ok(()) };
    let names = production(store, source).into_iter().map(|own| own.status.stack.as_str());
    let names = Vec::from_iter(names).join(" or ");
    let shared = format!("stack {names} has the same secret; use another value");
    for (name, value) in &source.secrets.preview_variables {
        if is_production_secret(store, source, name, value) {
            return Err(unshareable(format!("variable {name}"), &shared));
        }
    }

    let data = store.git_source(&settings.data);
    for name in &settings.inherit {
        let variable = data.and_then(|data| data.secrets.variables.get(name));
        let file = data.and_then(|data| data.secrets.files.get(name));
        if variable.is_none() && file.is_none() {
            let reason = "the Git source that provides the data (--preview-data) has no such \
                 variable or secret file";
            return Err(unshareable(name.clone(), reason));
        }
        let is_shared = variable
            .is_some_and(|value| is_production_secret(store, source, name, value))
            || file.is_some_and(|content| is_production_file(store, source, content));
        if is_shared {
            return Err(unshareable(name.clone(), &shared));
        }
    }
    Ok(())
}

fn unshareable(subject: String, reason: &str) -> SourceError {
    SourceError::Unshareable { subject, reason: reason.to_owned() }
}

/// Returns whether the variable `name` with `value` would reveal a secret of production.
pub(super) fn is_production_secret(
    store: &Store,
    parent: &GitSource,
    name: &str,
    value: &str,
) -> bool {
    let stored = production(store, parent).into_iter().flat_map(|own| &own.secrets.variables);
    let mut secrets = stored.filter(|(own_name, own)| !own.is_empty() && is_secret(own_name, own));
    secrets.any(|(_, secret)| {
        let is_embedded = secret.len() >= MIN_EMBEDDED_LEN && value.contains(secret.as_str());
        is_embedded || (secret == value && is_secret(name, value))
    })
}

/// Returns whether production has a secret file with `content`.
pub(super) fn is_production_file(store: &Store, parent: &GitSource, content: &[u8]) -> bool {
    let mut files =
        production(store, parent).into_iter().flat_map(|own| own.secrets.files.values());
    !content.is_empty() && files.any(|own| own == content)
}

/// Returns what an admin must know about the settings of the previews of `source`.
#[must_use]
pub fn warnings(store: &Store, source: &GitSource) -> Vec<String> {
    let Some(GitPreviewSettings { domain, data, .. }) = settings_of(source) else {
        return Vec::new();
    };

    let mut warnings = Vec::new();
    if !data.is_empty() {
        warnings
            .push(format!("every user who can push a branch can read the data of stack {data}"));
    }
    if wildcard::find(store, &names::host("", "", domain)).is_none() {
        warnings.push(format!(
            "previews get certificates of the cluster's internal CA, because no DNS provider has \
             the wildcard *.{domain}"
        ));
    }
    warnings
}
