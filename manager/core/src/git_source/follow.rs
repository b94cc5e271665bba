//! Lets a source deploy what another stack has deployed (docs/internals/git-sources.md#following-a-stack).
//!
//! [`update`] takes the place of the follower's poll. It reads only the result of a finished sync, so a
//! follower never waits for an operation of the stack that it follows.

mod plan;
mod settings;

use std::sync::Arc;

use shoal_proto::v1::{GitCommit, GitFollow, GitRelease, RemedyKind};

pub use plan::describe;
pub(super) use plan::{consequences, describe_builds, rollback_note};
pub(super) use settings::configure;

use super::{cancel, machine};
use crate::clock_random::Context;
use crate::store::{GitSource, Store};

/// Maximum number of waiting commits that a source lists. The oldest is dropped first.
const MAX_COMMITS: usize = 50;

/// Gives a follower the release that it is to deploy, or holds it. Other sources stay as they are.
pub fn update(store: &Store, source: &mut GitSource, context: &Context<'_>) {
    let Some(mut follow) = source.status.follow.clone().filter(|_| !source.is_suspended()) else {
        return;
    };

    let offered = offer(store, source, &follow);
    let was_blocked = std::mem::replace(&mut follow.is_blocked, offered.is_err());
    match offered {
        Ok(release) => {
            if was_blocked {
                source.status.hold.clear();
                // The hold may have canceled the sync of this commit.
                source.status.generation += 1;
            }
            list_commits(store, source, &release, &mut follow.commits);
            accept(source, release, context);
        }
        Err(reason) => {
            cancel(source, context);
            source.status.hold = reason;
            source.status.polled_generation = source.status.generation;
        }
    }
    source.status.follow = Some(follow);
}

/// Returns the source that `follow` names, unless it has been removed.
fn followed<'a>(store: &'a Store, follow: &GitFollow) -> Option<&'a Arc<GitSource>> {
    store.git_source_by_id(follow.source_id.parse().ok()?)
}

/// Returns the release for `source`, or the reason why there is none.
fn offer(store: &Store, source: &GitSource, follow: &GitFollow) -> Result<GitRelease, String> {
    let (own, name) = (&source.status.stack, &follow.stack);
    let repeat = format!("\"ctl stack source update {own} --follow {name}\"");
    let Some(upstream) = followed(store, follow) else {
        return Err(format!(
            "the Git source of stack {name}, which it follows, was removed; an admin can follow a \
             new one with {repeat}"
        ));
    };
    if upstream.spec.url != source.spec.url {
        return Err(format!("stack {name}, which it follows, has another repository"));
    }
    if settings::reference_of(upstream) != follow.reference {
        return Err(format!(
            "stack {name}, which it follows, now deploys another branch, tag or commit; an admin \
             can accept that with {repeat}"
        ));
    }

    let is_expected = |release: &&GitRelease| {
        (&release.url, &release.reference) == (&source.spec.url, &follow.reference)
    };
    let tested = upstream.environment.tested.as_ref().filter(is_expected);
    // A rollback withdraws the offer. The follower then keeps what it has, and can still be configured.
    let has_had_offer = source.environment.promoted.is_some();
    let kept = source.environment.tested.as_ref().filter(|_| has_had_offer);
    tested.or(kept).cloned().ok_or_else(|| {
        format!(
            "stack {name}, which it follows, has no successful sync to promote; push a commit, or \
             run \"{}\"",
            RemedyKind::SyncSource.of(name)
        )
    })
}

/// Makes `release` the subject of the follower's next sync.
fn accept(source: &mut GitSource, release: GitRelease, context: &Context<'_>) {
    let commit = release.commit.clone().unwrap_or_default().id;
    // A stack can build one commit again, as with another variable. That is another release.
    let has_other_images = source.environment.promoted.as_ref().is_some_and(|old| {
        digests(old) != digests(&release) && release.stack != source.status.stack
    });
    if has_other_images && commit == source.status.head {
        source.status.generation += 1;
        cancel(source, context);
    }

    source.environment.promoted = Some(release);
    machine::record_poll(source, source.status.generation, &Ok(commit), context);
}

/// Returns the digests of all images of `release`.
fn digests(release: &GitRelease) -> Vec<&String> {
    release.builds.iter().map(|build| &build.digest).chain(release.pulled.values()).collect()
}

/// Adds the commits that lead to `release` to `commits`, and removes those that `source` has deployed.
fn list_commits(
    store: &Store,
    source: &GitSource,
    release: &GitRelease,
    commits: &mut Vec<GitCommit>,
) {
    let earlier = source.environment.promoted.as_ref();
    if earlier.is_none_or(|earlier| earlier.commit != release.commit) {
        let known = earlier.filter(|earlier| earlier.stack == release.stack);
        let numbers = known.map_or(0, |known| known.revision + 1)..=release.revision;
        let stack = store.stack_by_name(&release.stack);
        let revisions = stack.into_iter().flat_map(|stack| store.stack_revisions(stack.id));
        let synced = revisions
            .filter(|revision| numbers.contains(&revision.id.number))
            .filter_map(|revision| revision.source.as_ref()?.commit.as_ref());
        // A new stack gets the whole repository, and not some of its commits.
        for commit in synced.filter(|_| store.stack_by_name(&source.status.stack).is_some()) {
            if !commits.contains(commit) {
                commits.push(commit.clone());
            }
        }
        commits.retain(|commit| Some(commit) != release.commit.as_ref());
        commits.extend(release.commit.clone());
    }

    let is_deployed = |commit: &GitCommit| {
        source.status.deployed.as_ref().is_some_and(|deployed| deployed.id == commit.id)
    };
    let deployed = commits.iter().position(is_deployed).map_or(0, |index| index + 1);
    commits.drain(..deployed.max(commits.len().saturating_sub(MAX_COMMITS)));
}
