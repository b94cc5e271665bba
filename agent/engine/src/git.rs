//! Reads untrusted Git repositories with `git` in helper containers
//! (docs/internals/git-sources.md#fetching-a-commit).
//!
//! A commit is never checked out. Its files arrive as one tar archive, so no name or symlink of the
//! repository reaches the host's filesystem.

mod cache;
mod command;
mod commit_archive;
mod error;
mod lfs;
mod repository;
mod selection;
mod submodule;
mod transport;

use std::collections::BTreeMap;

use futures_util::future::BoxFuture;
use shoal_proto::api::git_source::{DEFAULT_BRANCH, is_commit_id};
use shoal_proto::v1::GitCommit;

use self::cache::Cache;
use self::command::{Limits, git};
pub use self::commit_archive::CommitArchive;
pub use self::error::FetchError;
pub use self::submodule::SubmoduleError;
pub use self::transport::RemoteRepository;
use self::transport::Transport;
use crate::node::Node;

const SHA256_DIGITS: usize = 64;

/// Lists and fetches repositories. Dropping a call's future kills its processes.
#[derive(Clone)]
pub struct GitClient {
    node: Node,
    cache: Cache,
}

impl GitClient {
    /// Creates a client, which does nothing until it is called.
    #[must_use]
    pub fn new(node: Node) -> Self {
        Self { node, cache: Cache::default() }
    }

    /// Returns the commit IDs of `HEAD`, the branches and the tags, by full name, and the entry
    /// [`DEFAULT_BRANCH`].
    ///
    /// # Errors
    /// Fails if the server cannot be reached, denies access or exceeds a limit.
    pub fn list_refs<'a>(
        &'a self,
        remote: &'a RemoteRepository,
    ) -> BoxFuture<'a, Result<BTreeMap<String, String>, FetchError>> {
        Box::pin(async move {
            let transport = Transport::open(&self.node, remote).await?;
            let url = remote.url.as_str();
            let list =
                git(&["ls-remote", "--symref", "--", url, "HEAD", "refs/heads/*", "refs/tags/*"])?;
            Ok(parse_refs(&transport.run(list, Limits::Query).await?))
        })
    }

    /// Returns the unverified keys of an SSH server, each as `TYPE BASE64`.
    ///
    /// # Errors
    /// Fails if the server cannot be reached or presents no key.
    pub fn scan_host_keys<'a>(
        &'a self,
        remote: &'a RemoteRepository,
    ) -> BoxFuture<'a, Result<Vec<String>, FetchError>> {
        Box::pin(async move { Transport::open(&self.node, remote).await?.scan_host_keys().await })
    }

    /// Fetches the commit `id` of the branch or tag `reference` for `stack`. Returns its description
    /// and its files. Neither the downloads nor the files may exceed `limit` bytes, including those
    /// that are added later.
    ///
    /// # Errors
    /// Fails if the commit cannot be fetched, is malformed or exceeds a limit.
    pub fn fetch<'a>(
        &'a self,
        stack: &'a str,
        remote: &'a RemoteRepository,
        reference: &'a str,
        id: &'a str,
        limit: u64,
    ) -> BoxFuture<'a, Result<(GitCommit, CommitArchive), FetchError>> {
        self.fetch_files(stack, remote, (reference, id), limit, None)
    }

    /// Works like [`Self::fetch`] for a `commit` that is given by its reference and ID. With a
    /// `project` directory, the archive of a large commit starts with only the small files of that
    /// directory and its parents. [`CommitArchive::export`] adds others.
    ///
    /// # Errors
    /// Fails if the commit cannot be fetched, is malformed or exceeds a limit.
    pub fn fetch_files<'a>(
        &'a self,
        stack: &'a str,
        remote: &'a RemoteRepository,
        commit: (&'a str, &'a str),
        limit: u64,
        project: Option<&'a str>,
    ) -> BoxFuture<'a, Result<(GitCommit, CommitArchive), FetchError>> {
        Box::pin(async move {
            let fetched = CommitArchive::fetch(self, stack, remote, commit, limit, project).await;
            if matches!(fetched, Err(FetchError::DiskFull)) {
                self.cache.clear();
            }
            fetched
        })
    }
}

/// Parses the output of git-ls-remote(1), in which the commit of an annotated tag follows the tag.
fn parse_refs(output: &str) -> BTreeMap<String, String> {
    let mut refs = BTreeMap::new();
    for (id, name) in output.lines().filter_map(|line| line.split_once('\t')) {
        if let Some(branch) = id.strip_prefix("ref: refs/heads/").filter(|_| name == "HEAD") {
            refs.insert(DEFAULT_BRANCH.to_owned(), branch.to_owned());
        }
        let is_listed = name.starts_with("refs/heads/") || name.starts_with("refs/tags/");
        if is_commit_id(id) && (is_listed || name == "HEAD") {
            refs.insert(name.trim_end_matches("^{}").to_owned(), id.to_owned());
        }
    }
    refs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn annotated_tags_are_peeled_and_other_lines_are_dropped() {
        let (commit, tag) = ("a".repeat(40), "b".repeat(40));
        let refs = parse_refs(&format!(
            "{commit}\tHEAD\n{tag}\trefs/remotes/origin/HEAD\n--output=x\trefs/heads/main\n\
             {tag}\trefs/tags/v1\n{commit}\trefs/tags/v1^{{}}\n"
        ));
        assert_eq!(refs, ["HEAD", "refs/tags/v1"].map(|name| (name.into(), commit.clone())).into());
    }
}
