//! Creates and removes the previews of branches (docs/internals/git-sources.md#previews).
//!
//! A preview is an ordinary source that only the leader writes. Every decision compares a listing of
//! the repository with the stored sources, so a lost webhook or a leader change only delays it.

mod child;
mod names;
pub mod removal;
mod settings;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::api::git_source::DEFAULT_BRANCH;
use shoal_proto::api::time::system_time;
use shoal_proto::stable_hash;
use shoal_proto::text::wildcard;
use shoal_proto::v1::{GitMissingInputs, GitPreview, GitPreviewSettings};

pub use names::base_url;
pub use removal::retire;
pub(super) use settings::configure;
pub use settings::warnings;

use super::machine::{self, GitRefs};
use super::{SourceError, validate};
use crate::clock_random::Context;
use crate::store::{Changes, GitSource, Stack, Store};

const BRANCH_PREFIX: &str = "refs/heads/";
const DEFAULT_LIMIT: u32 = 3;
/// Time without a new commit after which a preview is removed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);
/// Maximum number of branches that a source remembers, and that can therefore get a preview.
const MAX_BRANCHES: usize = 20_000;
const MAX_WAITING: usize = 50;

/// Returns the previews of `parent` that are not being removed.
pub fn previews_of<'a>(
    store: &'a Store,
    parent: &GitSource,
) -> impl Iterator<Item = &'a Arc<GitSource>> {
    let id = parent.id.to_string();
    store.git_sources().filter(move |source| {
        !source.is_retired()
            && source.status.preview.as_ref().is_some_and(|preview| preview.parent_id == id)
    })
}

/// Takes the next step for a preview that is not being removed. `refs` is the latest listing of its
/// parent's repository, if there is one.
pub fn maintain(
    store: &Store,
    source: &GitSource,
    refs: Option<&GitRefs>,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let Some(preview) = &source.status.preview else { return };
    let parent = preview.parent_id.parse().ok().and_then(|id| store.git_source_by_id(id));
    let Some(parent) = parent else {
        return retire(source, "its parent's source was removed", context, changes);
    };

    let refs = refs.filter(|refs| has_branches(refs));
    if let Some(reason) = reason_to_remove(parent, source, preview, refs, context.now) {
        return retire(source, reason, context, changes);
    }

    let mut new = source.clone();
    child::refresh(store, parent, &mut new, context);
    // A user's request for a sync waits for a poll of its own, which is newer than `refs`.
    if let Some(head) = refs.and_then(|refs| refs.get(&source.spec.reference))
        && !source.needs_poll()
    {
        let generation = new.status.generation;
        machine::record_poll(&mut new, generation, &Ok(head.clone()), context);
    }
    if new != *source {
        changes.update(context, new);
    }
}

fn reason_to_remove(
    parent: &GitSource,
    source: &GitSource,
    preview: &GitPreview,
    refs: Option<&GitRefs>,
    now: SystemTime,
) -> Option<&'static str> {
    let pushed_at = preview.pushed_at.as_ref().map_or(now, system_time);
    if !settings_of(parent).is_some_and(|settings| is_selected(settings, &preview.branch)) {
        Some("its branch no longer gets previews")
    } else if parent.spec.url != source.spec.url {
        Some("its parent has another repository")
    } else if refs.is_some_and(|refs| !refs.contains_key(&source.spec.reference)) {
        Some("its branch was deleted")
    } else if pushed_at + IDLE_TIMEOUT <= now {
        Some("its branch has had no commit for seven days")
    } else {
        None
    }
}

/// Creates the next preview that `parent` lacks, and records which branches need none.
pub fn reconcile(
    store: &Store,
    parent: &GitSource,
    refs: &GitRefs,
    context: &mut Context<'_>,
    changes: &mut Changes,
) {
    let Some(settings) = settings_of(parent).filter(|_| has_branches(refs)) else { return };
    let mut new = parent.clone();
    ignore_existing(store, &mut new, refs);

    let live = previews_of(store, parent).flat_map(|source| &source.status.preview);
    let live: BTreeSet<&str> = live.map(|preview| preview.branch.as_str()).collect();
    let known: BTreeSet<u64> = new.environment.seen_branches.iter().copied().collect();
    let limit = if settings.limit == 0 { DEFAULT_LIMIT } else { settings.limit };
    // A suspension, as after a restore of the cluster, starts nothing. Removals go on.
    let mut may_start = live.len() < limit as usize && !parent.is_suspended();

    let mut seen = Vec::new();
    let mut waiting = Vec::new();
    for (branch, commit) in selected(store, parent, refs) {
        let hash = push_hash(branch, commit);
        if live.contains(branch) || known.contains(&hash) {
            seen.push(hash);
        } else if std::mem::take(&mut may_start) {
            let created = child::create(store, parent, branch, commit, context);
            changes.create(context, created);
            seen.push(hash);
        } else if waiting.len() < MAX_WAITING {
            waiting.push(branch.to_owned());
        }
    }

    new.environment.seen_branches = seen;
    new.status.previews.get_or_insert_default().waiting = waiting;
    if new != *parent {
        changes.update(context, new);
    }
}

/// Records that the branches in `refs` get a preview only at their next push, if the source has not seen
/// its branches yet. Old branches would otherwise use up the limit. Returns their number.
pub fn ignore_existing(store: &Store, source: &mut GitSource, refs: &GitRefs) -> usize {
    if source.environment.has_seen_branches || source.status.previews.is_none() {
        return 0;
    }

    let live = previews_of(store, source).count();
    let branches = selected(store, source, refs);
    source.environment.has_seen_branches = true;
    source.environment.seen_branches =
        branches.iter().map(|(branch, commit)| push_hash(branch, commit)).collect();
    branches.len().saturating_sub(live)
}

/// Returns the commit of each branch that gets previews. The branch of an environment gets none.
fn selected<'a>(
    store: &Store,
    parent: &GitSource,
    refs: &'a GitRefs,
) -> BTreeMap<&'a str, &'a str> {
    let Some(settings) = settings_of(parent) else { return BTreeMap::new() };
    let environments = store
        .git_sources()
        .filter(|source| !source.is_preview() && source.spec.url == parent.spec.url);
    let mut deployed: BTreeSet<&str> = environments
        .map(|source| source.spec.reference.trim_start_matches(BRANCH_PREFIX))
        .collect();
    deployed.extend(refs.get(DEFAULT_BRANCH).map(String::as_str));

    refs.iter()
        .filter_map(|(name, commit)| Some((name.strip_prefix(BRANCH_PREFIX)?, commit.as_str())))
        .filter(|(branch, _)| is_selected(settings, branch) && !deployed.contains(branch))
        .filter(|(branch, _)| validate::is_reference(&format!("{BRANCH_PREFIX}{branch}")))
        .take(MAX_BRANCHES)
        .collect()
}

fn settings_of(source: &GitSource) -> Option<&GitPreviewSettings> {
    source.status.previews.as_ref()?.settings.as_ref()
}

fn is_selected(settings: &GitPreviewSettings, branch: &str) -> bool {
    settings.branches.iter().any(|pattern| wildcard::matches(pattern, branch))
}

/// Returns whether a listing can be trusted to be complete. A server that is being restored, or a proxy
/// before it, may respond with an empty one.
fn has_branches(refs: &GitRefs) -> bool {
    refs.keys().any(|name| name.starts_with(BRANCH_PREFIX))
}

fn push_hash(branch: &str, commit: &str) -> u64 {
    stable_hash(format!("{branch} {commit}"))
}

/// Checks that a user may change or copy `source`.
pub(super) fn check_not_preview(source: &GitSource) -> Result<(), SourceError> {
    let Some(preview) = &source.status.preview else { return Ok(()) };
    Err(SourceError::Preview { stack: source.status.stack.clone(), parent: preview.parent.clone() })
}

/// Checks that the first deploy of the preview `stack` can get the data that its parent has chosen.
pub(super) fn check_data(
    store: &Store,
    stack: &str,
    preview: &GitPreview,
) -> Result<(), SourceError> {
    let parent = store.git_source(&preview.parent).filter(|_| store.stack_by_name(stack).is_none());
    let Some(parent) = parent else { return Ok(()) };
    let data = settings_of(parent).map_or("", |settings| &settings.data);
    if data.is_empty() || settings::data_stack(store, parent).is_some() {
        return Ok(());
    }

    Err(SourceError::PreviewLacks(format!(
        "cannot copy the data of stack {data}, which was removed or has become production; an admin \
         can choose the data again with \"ctl stack source update {} --preview-data STACK\"",
        preview.parent
    )))
}

/// Returns the stack whose data the preview `stack` may get now.
pub(crate) fn data_stack_of<'a>(store: &'a Store, stack: &str) -> Option<&'a Arc<Stack>> {
    let preview = store.git_source(stack)?.status.preview.as_ref()?;
    settings::data_stack(store, store.git_source(&preview.parent)?)
}

/// Checks that the commit of a preview lacks nothing. Its author gets an answer at once, because no user
/// is asked to supply anything.
pub(super) fn check_complete(
    preview: &GitPreview,
    missing: &GitMissingInputs,
) -> Result<(), SourceError> {
    let parent = &preview.parent;
    let mut problems = Vec::new();
    for grant in &missing.grants {
        problems.push(format!(
            "a preview may not have this: {}; change it in compose.preview.yaml",
            grant.reason
        ));
    }
    for variable in missing.variables.iter().filter(|variable| variable.required) {
        let name = &variable.name;
        problems.push(format!(
            "variable {name} has no value for previews; set it in the preview settings (\"ctl \
             stack source update {parent} --preview-var {name}\")"
        ));
    }
    for path in &missing.files {
        let remedy = if path.rsplit('/').next() == Some(".env") {
            format!(
                "store its variables in the preview settings (\"ctl stack source update {parent} \
                 --preview-var NAME=VALUE\")"
            )
        } else if preview.data.is_empty() {
            "name another file in compose.preview.yaml".to_owned()
        } else {
            format!(
                "name another file in compose.preview.yaml, or if stack {} stores it, run \"ctl \
                 stack source update {parent} --preview-inherit {path}\"",
                preview.data
            )
        };
        problems.push(format!("the commit lacks the file {path}; {remedy}"));
    }

    if problems.is_empty() { Ok(()) } else { Err(SourceError::PreviewLacks(problems.join("\n"))) }
}
