//! Keeps a deploy from repeating what the previous deploy has said about the project.
//!
//! A revision's source has a hash of each warning about the files, and of each note about a mount.
//! A notice that ends and later returns is therefore shown again.

use std::collections::BTreeSet;

use shoal_compose::{Diagnostic, Stack};
use shoal_proto::stable_hash;
use shoal_proto::v1::{GetDeployStateRequest, GetDeployStateResponse};
use shoal_rpc::client::Client;

use crate::{Event, MountNotice};

/// Maximum number of stored hashes, which is the limit of a list in a request.
const MAX_HASHES: usize = 1000;

/// Separates the new notices of a deploy from those of the deployed revision.
pub(crate) struct KnownNotices<'a> {
    previous: &'a [String],
    current: BTreeSet<String>,
}

impl<'a> KnownNotices<'a> {
    pub(crate) fn new(state: &'a GetDeployStateResponse) -> Self {
        let source = state.source.as_ref();
        let previous = source.map(|source| source.known_notices.as_slice()).unwrap_or_default();
        Self { previous, current: BTreeSet::new() }
    }

    /// Records `warnings`, and returns those that are new. A warning that only moves is not new.
    pub(crate) fn new_warnings(&mut self, warnings: &[Diagnostic]) -> Vec<Diagnostic> {
        warnings.iter().filter(|warning| self.record(&warning.message)).cloned().collect()
    }

    /// Records what `events` say about the project, and removes what is known. Events about the
    /// actions of this deploy stay.
    pub(crate) fn retain_new(&mut self, events: &mut Vec<Event>) {
        events.retain_mut(|event| match event {
            Event::Mounts { notice: MountNotice::Replaced, .. } => true,
            Event::Mounts { notice, sources } => {
                for (source, services) in sources.iter_mut() {
                    let statement = notice.describe(source);
                    services.retain(|service| self.record(&format!("{service}: {statement}")));
                }
                sources.retain(|_, services| !services.is_empty());
                !sources.is_empty()
            }
            Event::PathEmpty { .. } | Event::DeletionsUnchecked { .. } => {
                self.record(&event.to_string())
            }
            _ => true,
        });
    }

    /// Returns the hashes to store with the new revision.
    pub(crate) fn into_hashes(self) -> Vec<String> {
        self.current.into_iter().take(MAX_HASHES).collect()
    }

    /// Records a notice, and returns whether it is new.
    fn record(&mut self, text: &str) -> bool {
        let hash = format!("{:016x}", stable_hash(text));
        let is_new = !self.previous.contains(&hash);
        self.current.insert(hash);
        is_new
    }
}

/// Returns the warnings about the files of `stack` that its deployed revision did not have, or all
/// of them if that revision cannot be read. Makes no call for a project without warnings.
pub async fn new_warnings(client: &Client, stack: &Stack) -> Vec<Diagnostic> {
    if stack.warnings.is_empty() {
        return Vec::new();
    }

    let mut stacks = client.stacks.clone();
    let request = GetDeployStateRequest { stack: stack.spec.name.clone() };
    let state = stacks.get_deploy_state(request).await;
    let state = state.map(tonic::Response::into_inner).unwrap_or_default();
    KnownNotices::new(&state).new_warnings(&stack.warnings)
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::StackSource;

    use super::*;

    fn mounts(notice: MountNotice, sources: &[&str]) -> Event {
        let services = BTreeSet::from(["shop_db".to_owned()]);
        let sources = sources.iter().map(|source| ((*source).to_owned(), services.clone()));
        Event::Mounts { notice, sources: sources.collect() }
    }

    /// Returns what a deploy with `events` shows, and updates `state` as the leader does.
    fn deploy(state: &mut GetDeployStateResponse, mut events: Vec<Event>) -> Vec<Event> {
        let mut known = KnownNotices::new(state);
        known.retain_new(&mut events);
        let known_notices = known.into_hashes();
        state.source = Some(StackSource { known_notices, ..StackSource::default() });
        events
    }

    #[test]
    fn pin_is_shown_whenever_it_is_new() {
        let pinned = |sources: &[&str]| vec![mounts(MountNotice::PinnedToData, sources)];
        let mut state = GetDeployStateResponse::default();

        assert_eq!(deploy(&mut state, pinned(&["a"])), pinned(&["a"]));
        assert!(deploy(&mut state, pinned(&["a"])).is_empty());
        assert_eq!(deploy(&mut state, pinned(&["a", "b"])), pinned(&["b"]));
        assert!(deploy(&mut state, pinned(&["b"])).is_empty());
        assert_eq!(deploy(&mut state, pinned(&["a", "b"])), pinned(&["a"]));
    }

    #[test]
    fn actions_are_shown_each_time() {
        let discarded = Event::FilesDiscarded { files: "a".to_owned(), volume: "b".to_owned() };
        let events = vec![mounts(MountNotice::Replaced, &["a"]), discarded];
        let mut state = GetDeployStateResponse::default();

        for _ in 0..2 {
            assert_eq!(deploy(&mut state, events.clone()), events);
        }
    }
}
