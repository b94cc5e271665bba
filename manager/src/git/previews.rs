//! The part of the sync loop that creates, fills and removes previews.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task;
use std::time::Duration;

use shoal_core::git_source::branches::{self, removal};
use shoal_core::operation::stack_clone;
use shoal_core::store::{Changes, GitSource, Store};
use shoal_proto::backoff::doubled;
use shoal_proto::v1::RemoveStackDataRequest;
use shoal_proto::{GitSourceId, NodeId};
use tokio::task::JoinSet;

use super::{GitRefs, GitRemote, GitRunner};
use crate::loops::Now;

/// Maximum number of nodes that delete the data of previews at once.
const MAX_CLEANUPS: usize = 16;
/// Time before a node's first cleanup, in which the preview's canceled build ends. Retries double it.
const FIRST_CLEANUP_DELAY: Duration = Duration::from_secs(2);
const MAX_CLEANUP_DELAY: Duration = Duration::from_secs(60);
/// Time between attempts to start the copy of a preview's data.
const COPY_INTERVAL: Duration = Duration::from_millis(500);

/// The branches that a poll has found for the previews of `parent`.
struct Listing {
    /// The source at the start of the poll.
    parent: Arc<GitSource>,
    refs: Arc<GitRefs>,
}

impl Listing {
    /// Returns whether the listing was made for the present repository and branches of `parent`.
    fn applies_to(&self, parent: &GitSource) -> bool {
        let patterns = |source: &GitSource| {
            Some(source.status.previews.as_ref()?.settings.as_ref()?.branches.clone())
        };
        GitRemote::of(&self.parent) == GitRemote::of(parent)
            && patterns(&self.parent) == patterns(parent)
    }
}

/// The progress of one node with the data of one removed preview.
enum Cleanup {
    Waiting { until: Duration, failures: u32 },
    Running { failures: u32 },
    Done,
}

#[derive(Default)]
pub(super) struct Previews {
    listings: BTreeMap<GitSourceId, Listing>,
    cleanups: BTreeMap<(GitSourceId, NodeId), Cleanup>,
    /// The running cleanups, each with whether it has succeeded.
    tasks: JoinSet<((GitSourceId, NodeId), bool)>,
}

impl Previews {
    /// Keeps the result of a poll for `parent`. After a failure, nothing is known about its branches.
    pub(super) fn record_poll(&mut self, parent: &Arc<GitSource>, refs: Option<&Arc<GitRefs>>) {
        self.listings.remove(&parent.id);
        if let Some(refs) = refs.filter(|_| parent.status.previews.is_some()) {
            let listing = Listing { parent: Arc::clone(parent), refs: Arc::clone(refs) };
            self.listings.insert(parent.id, listing);
        }
    }

    /// Returns the next change to one preview, or to the branches of one parent.
    pub(super) fn advance(&mut self, store: &Store, now: &mut Now<'_>) -> Changes {
        self.listings.retain(|id, listing| {
            store.git_source_by_id(*id).is_some_and(|parent| listing.applies_to(parent))
        });

        let mut changes = Changes::default();
        // Removals come first, because they make room for other previews.
        for source in store.git_sources().filter(|source| source.is_preview()) {
            changes = self.advance_preview(store, source, now);
            if !changes.is_empty() {
                return changes;
            }
        }
        for (id, listing) in &self.listings {
            if let Some(parent) = store.git_source_by_id(*id).filter(|_| changes.is_empty()) {
                branches::reconcile(store, parent, &listing.refs, &mut now.context, &mut changes);
            }
        }
        changes
    }

    fn advance_preview(
        &self,
        store: &Store,
        source: &Arc<GitSource>,
        now: &mut Now<'_>,
    ) -> Changes {
        let mut changes = Changes::default();
        if source.is_retired() {
            removal::advance(store, source, &self.cleaned(source.id), &now.context, &mut changes);
            return changes;
        }

        let parent = source.status.preview.as_ref().and_then(|own| own.parent_id.parse().ok());
        let listing = parent.and_then(|id: GitSourceId| self.listings.get(&id));
        let refs = listing.map(|listing| &*listing.refs);
        branches::maintain(store, source, refs, &now.context, &mut changes);

        let stack = store.stack_by_name(&source.status.stack);
        let unfilled = stack.filter(|stack| {
            stack_clone::fill_due_at(store, stack).is_some_and(|at| at <= now.context.now)
        });
        let Some(stack) = unfilled.filter(|_| changes.is_empty()) else { return changes };
        stack_clone::fill_preview(store, stack, &mut now.context)
    }

    fn cleaned(&self, source: GitSourceId) -> BTreeSet<NodeId> {
        let done = self.cleanups.iter().filter(|(_, cleanup)| matches!(cleanup, Cleanup::Done));
        done.filter(|((id, _), _)| *id == source).map(|((_, node), _)| *node).collect()
    }

    /// Starts the cleanups that are due. Returns the uptime at which there is more to do.
    pub(super) fn start_cleanups(
        &mut self,
        store: &Store,
        runner: &Arc<dyn GitRunner>,
        uptime: Duration,
    ) -> Option<Duration> {
        self.cleanups.retain(|(id, _), _| store.git_source_by_id(*id).is_some());

        let mut wake_at = Vec::new();
        for source in store.git_sources().filter(|source| source.is_retired()) {
            for node in removal::due_nodes(store, source) {
                let key = (source.id, node);
                let first = Cleanup::Waiting { until: uptime + FIRST_CLEANUP_DELAY, failures: 0 };
                let cleanup = self.cleanups.entry(key).or_insert(first);
                let Cleanup::Waiting { until, failures } = *cleanup else { continue };
                if until > uptime {
                    wake_at.push(until);
                } else if self.tasks.len() < MAX_CLEANUPS {
                    *cleanup = Cleanup::Running { failures };
                    self.tasks.spawn(clean_up(Arc::clone(runner), Arc::clone(source), node));
                }
            }
        }

        let is_unfilled = |source: &Arc<GitSource>| {
            let stack = store.stack_by_name(&source.status.stack);
            !source.is_retired()
                && stack.is_some_and(|stack| stack_clone::fill_due_at(store, stack).is_some())
        };
        if store.git_sources().filter(|source| source.is_preview()).any(is_unfilled) {
            wake_at.push(uptime + COPY_INTERVAL);
        }
        wake_at.into_iter().min()
    }

    /// Records the cleanups that have ended. Returns whether there are any.
    pub(super) fn collect(&mut self, context: &mut task::Context<'_>, uptime: Duration) -> bool {
        let mut has_ended = false;
        while let task::Poll::Ready(Some(ended)) = self.tasks.poll_join_next(context) {
            has_ended = true;
            let Ok((key, has_succeeded)) = ended else { continue };
            let Some(cleanup) = self.cleanups.get_mut(&key) else { continue };
            let Cleanup::Running { failures } = *cleanup else { continue };

            let delay = doubled(FIRST_CLEANUP_DELAY, failures, MAX_CLEANUP_DELAY);
            let retry = Cleanup::Waiting { until: uptime + delay, failures: failures + 1 };
            *cleanup = if has_succeeded { Cleanup::Done } else { retry };
        }
        has_ended
    }
}

async fn clean_up(
    runner: Arc<dyn GitRunner>,
    source: Arc<GitSource>,
    node: NodeId,
) -> ((GitSourceId, NodeId), bool) {
    let stack = &source.status.stack;
    let remains = source.status.preview.as_ref().and_then(|preview| preview.remains.clone());
    let request = RemoveStackDataRequest {
        stack: stack.clone(),
        volumes: remains.unwrap_or_default().volumes,
    };

    let cleaned = runner.clean_up(node, request).await;
    if let Err(error) = &cleaned {
        tracing::info!(%stack, %node, %error, "the removal of a preview's data is repeated");
    }
    ((source.id, node), cleaned.is_ok())
}
