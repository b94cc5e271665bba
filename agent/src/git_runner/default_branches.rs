//! Remembers the default branches that polls have found, so that a sync can name its branch without
//! another request to the server.

use std::collections::BTreeMap;

use shoal_lock::Mutex;
use shoal_manager::git::GitRefs;
use shoal_proto::api::git_source::DEFAULT_BRANCH;

/// Number of repositories at which all are forgotten. Their next polls find the branches again.
const MAX_REPOSITORIES: usize = 10_000;
/// Maximum length in bytes of a branch's name, which the server chooses.
const MAX_NAME_LEN: usize = 255;

/// The name of the default branch by URL. It is empty if the server has named none.
#[derive(Default)]
pub(super) struct DefaultBranches(Mutex<BTreeMap<String, String>>);

impl DefaultBranches {
    /// Records the default branch in the `refs` of the repository at `url`.
    pub(super) fn record(&self, url: &str, refs: &GitRefs) {
        let name = refs.get(DEFAULT_BRANCH).filter(|name| name.len() <= MAX_NAME_LEN);
        let mut known = self.0.lock();
        if known.len() >= MAX_REPOSITORIES {
            known.clear();
        }
        known.insert(url.to_owned(), name.cloned().unwrap_or_default());
    }

    /// Returns the short name of the branch or tag that `reference` selects at `url`, or `None` if that
    /// needs a poll.
    pub(super) fn short_name(&self, url: &str, reference: &str) -> Option<String> {
        if matches!(reference, "" | "HEAD") {
            return self.0.lock().get(url).cloned();
        }
        let short = reference.strip_prefix("refs/heads/").or(reference.strip_prefix("refs/tags/"));
        Some(short.unwrap_or(reference).to_owned())
    }
}
