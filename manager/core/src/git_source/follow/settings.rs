//! Chooses the stack that a source follows.
//!
//! That stack's deployers decide what the follower deploys, so only admins choose it.

use shoal_proto::v1::{GitFollow, GitFollowSettings};

use super::followed;
use crate::git_source::validate::require;
use crate::git_source::{Caller, SourceError, require_admin};
use crate::rules::name::is_name;
use crate::rules::version::Feature;
use crate::store::{GitSource, Store};

const FEATURE: Feature = Feature { name: "--follow", since: 12 };
const MAX_REBUILT: usize = 100;

/// Applies `settings` to `new`, which the same request has made of `old`.
pub(in crate::git_source) fn configure(
    store: &Store,
    old: &GitSource,
    new: &mut GitSource,
    settings: Option<&GitFollowSettings>,
    caller: Caller<'_>,
) -> Result<(), SourceError> {
    if let Some(settings) = settings {
        require_admin(caller, "choosing the stack that a Git source follows")?;
        let follow = match settings.stack.as_str() {
            "" => None,
            _ => Some(select(store, new, settings)?),
        };
        replace(new, follow);
    }

    let Some(follow) = &new.status.follow else { return Ok(()) };
    if old.status.follow.is_some() && old.spec.reference != new.spec.reference {
        let (stack, followed) = (new.status.stack.clone(), follow.stack.clone());
        return Err(SourceError::Follows { stack, followed });
    }
    Ok(())
}

/// Stores `follow`. The source keeps its progress if it still follows the same source.
fn replace(source: &mut GitSource, mut follow: Option<GitFollow>) {
    let old = source.status.follow.take();
    match (&mut follow, old) {
        (Some(new), Some(old)) if new.source_id == old.source_id => {
            new.commits = old.commits;
            new.is_blocked = old.is_blocked;
        }
        (_, old) => {
            source.environment.promoted = None;
            if old.is_some_and(|old| old.is_blocked) {
                source.status.hold.clear();
            }
        }
    }
    source.status.follow = follow;
}

fn select(
    store: &Store,
    source: &GitSource,
    settings: &GitFollowSettings,
) -> Result<GitFollow, SourceError> {
    FEATURE.require(store)?;
    let GitFollowSettings { stack, rebuild } = settings.clone();
    let are_services = rebuild.len() <= MAX_REBUILT && rebuild.iter().all(|name| is_name(name));
    require(are_services, "services to rebuild", "at most 100 names from the compose file")?;

    let refuse = |reason: String| SourceError::Unfollowable { stack: stack.clone(), reason };
    let found = store.git_source(&stack);
    let upstream = found.ok_or_else(|| refuse("it has no Git source".to_owned()))?;
    if let Some(reason) = obstacle(store, source, upstream) {
        return Err(refuse(reason));
    }

    Ok(GitFollow {
        source_id: upstream.id.to_string(),
        reference: reference_of(upstream).to_owned(),
        stack,
        rebuild,
        ..GitFollow::default()
    })
}

/// Returns why `source` may not follow `upstream`.
fn obstacle(store: &Store, source: &GitSource, upstream: &GitSource) -> Option<String> {
    let stack = store.stack_by_name(&upstream.status.stack);
    if upstream.is_preview() {
        return Some("it is a preview".to_owned());
    }
    if stack.is_some_and(|stack| stack.spec.clone_origin.is_some()) {
        return Some("it is a clone".to_owned());
    }
    if upstream.spec.url != source.spec.url {
        return Some(format!("its repository is {}, not {}", upstream.spec.url, source.spec.url));
    }

    // The stored sources have no cycle, so the chain ends unless it returns to `source`.
    let mut chain = vec![source.status.stack.as_str()];
    let mut next = Some(upstream);
    while let Some(current) = next {
        chain.push(&current.status.stack);
        if current.id == source.id {
            return Some(format!("that would be a cycle: {}", chain.join(" follows ")));
        }
        let follow = current.status.follow.as_ref();
        next = follow.and_then(|follow| followed(store, follow)).map(|source| &**source);
    }
    None
}

/// Returns the branch, tag or commit that the commits of `source` come from.
pub(super) fn reference_of(source: &GitSource) -> &str {
    source.status.follow.as_ref().map_or(&source.spec.reference, |follow| &follow.reference)
}
