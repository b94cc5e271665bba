//! Reads untrusted Git repositories with `git` in helper containers (decision 0128).
//!
//! A commit is never checked out. Its files arrive as one tar archive, so no name or symlink of the
//! repository reaches the host's filesystem.

mod cache;
mod command;
mod error;
mod transport;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::Path;

use futures_util::future::BoxFuture;
use shoal_files::SafeDir;
use shoal_files::truncate_text::excerpt;
use shoal_proto::v1::GitCommit;

use self::cache::Cache;
use self::command::{Limits, OUTPUT_DIR, REPOSITORY_DIR, git, run};
pub use self::error::FetchError;
pub use self::transport::RemoteRepository;
use self::transport::Transport;
use crate::helper::scratch::Scratch;
use crate::helper::{HelperCommand, MountAccess};
use crate::node::Node;

/// Maximum size of the objects of one fetch.
const MAX_FETCH_BYTES: u64 = 512 << 20;
/// Maximum size of the files of a commit.
const MAX_ARCHIVE_BYTES: u64 = 1 << 30;
const ARCHIVE_FILE: &str = "files.tar";
const SHA1_DIGITS: usize = 40;
const SHA256_DIGITS: usize = 64;

/// Lists and fetches repositories. Dropping a call's future kills its processes.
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

    /// Returns the commit IDs of `HEAD`, the branches and the tags, by full name.
    ///
    /// # Errors
    /// Fails if the server cannot be reached, denies access or exceeds a limit.
    pub fn list_refs<'a>(
        &'a self,
        remote: &'a RemoteRepository,
    ) -> BoxFuture<'a, Result<BTreeMap<String, String>, FetchError>> {
        Box::pin(async move {
            let transport = Transport::open(&self.node, remote).await?;
            let list =
                git(&["ls-remote", "--", &remote.url, "HEAD", "refs/heads/*", "refs/tags/*"])?;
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
    /// and a temporary tar archive of its files.
    ///
    /// # Errors
    /// Fails if the commit cannot be fetched, is malformed or exceeds a limit.
    pub fn fetch<'a>(
        &'a self,
        stack: &'a str,
        remote: &'a RemoteRepository,
        reference: &'a str,
        id: &'a str,
    ) -> BoxFuture<'a, Result<(GitCommit, File), FetchError>> {
        Box::pin(async move {
            if !is_commit_id(id) {
                return Err(FetchError::InvalidCommit(format!("{id:?} is not a commit ID")));
            }
            let key = format!("{stack} {}", remote.url);
            let cached = self.cache.take(&key);
            let is_new = cached.is_none();
            let scratch = cached.unwrap_or_else(|| Scratch::new(&self.node.data_dir));
            let dir = scratch.subdir("git").map_err(io::Error::other)?;
            if is_new {
                create_repository(&dir, id)?;
            }
            self.download(remote, &dir, reference, id).await?;
            let (commit, archive) = tokio::join!(self.describe(&dir, id), self.archive(&dir, id));
            let fetched = (commit?, archive?);
            self.cache.offer(key, scratch, command::usage(&dir).await?);
            Ok(fetched)
        })
    }

    /// Fetches the commit `id` into the repository `dir`. Falls back to `reference` if the server
    /// refuses that.
    async fn download(
        &self,
        remote: &RemoteRepository,
        dir: &Path,
        reference: &str,
        id: &str,
    ) -> Result<(), FetchError> {
        let transport = Transport::open(&self.node, remote).await?;
        let limits = Limits::Transfer { dir, max_bytes: MAX_FETCH_BYTES };
        let fetch = |name: &str, depth: &[&str]| {
            // The local ref lets the next fetch tell the server which objects it has.
            let refspec = format!("+{name}:refs/fetched");
            let args = [&["fetch", "--quiet", "--no-tags"], depth, &["--", &remote.url, &refspec]];
            git_in(dir, MountAccess::Write, &args.concat())
        };
        match transport.run(fetch(id, &["--depth=1"])?, limits).await {
            // Older protocols serve only refs, and static file servers only whole histories.
            Err(FetchError::Remote(message)) => {
                let is_static = message.contains("does not support shallow");
                let depth: &[&str] = if is_static { &[] } else { &["--depth=1"] };
                let name = if reference.is_empty() { "HEAD" } else { reference };
                transport.run(fetch(name, depth)?, limits).await.map(drop)
            }
            fetched => fetched.map(drop),
        }
    }

    /// Reads the author and the subject of a fetched commit.
    async fn describe(&self, dir: &Path, id: &str) -> Result<GitCommit, FetchError> {
        let args = ["log", "-1", "--format=%an%n%s", &format!("{id}^{{commit}}"), "--"];
        let output = run(&self.node, git_in(dir, MountAccess::Read, &args)?, Limits::Query).await?;
        if output.code != 0 {
            return Err(FetchError::Remote(format!("the server did not send commit {id}")));
        }
        let (author, subject) = output.stdout.split_once('\n').unwrap_or_default();
        Ok(GitCommit { id: id.to_owned(), subject: excerpt(subject), author: excerpt(author) })
    }

    /// Returns a temporary tar archive of the commit's files.
    async fn archive(&self, repository: &Path, id: &str) -> Result<File, FetchError> {
        let scratch = Scratch::new(&self.node.data_dir);
        let dir = scratch.subdir("archive").map_err(io::Error::other)?;
        let args =
            ["archive", "--format=tar", &format!("--output={OUTPUT_DIR}/{ARCHIVE_FILE}"), id];
        let mut command = git_in(repository, MountAccess::Read, &args)?;
        command.mounts.push((dir.clone(), OUTPUT_DIR.into(), MountAccess::Write));
        let limits = Limits::Transfer { dir: &dir, max_bytes: MAX_ARCHIVE_BYTES };
        let output = run(&self.node, command, limits).await?;
        if output.code != 0 {
            return Err(FetchError::InvalidCommit(output.summary()));
        }
        let file = SafeDir::from_path(&dir)?.open_file(ARCHIVE_FILE.as_ref())?;
        Ok(file.ok_or_else(|| io::Error::other("the archive is not a regular file"))?)
    }
}

/// Returns a Git command for the bare repository in `dir`.
fn git_in(dir: &Path, access: MountAccess, args: &[&str]) -> Result<HelperCommand, FetchError> {
    let mut command = git(args)?;
    command.env.push(("GIT_DIR".to_owned(), REPOSITORY_DIR.to_owned()));
    command.mounts.push((dir.to_owned(), REPOSITORY_DIR.into(), access));
    Ok(command)
}

/// Creates a bare repository with the hash algorithm of `id` (gitrepository-layout(5)). `git init`
/// would need another container.
fn create_repository(dir: &Path, id: &str) -> io::Result<()> {
    ["objects", "refs", "info"].iter().try_for_each(|name| fs::create_dir(dir.join(name)))?;
    let format = match id.len() {
        SHA256_DIGITS => "repositoryFormatVersion = 1\n[extensions]\nobjectFormat = sha256",
        _ => "repositoryFormatVersion = 0",
    };
    fs::write(dir.join("config"), format!("[core]\nbare = true\n{format}\n"))?;
    // The archive must have the same files as a checkout (gitattributes(5)).
    fs::write(dir.join("info/attributes"), "* -export-ignore -export-subst\n")?;
    fs::write(dir.join("HEAD"), "ref: refs/heads/main\n")
}

fn is_commit_id(text: &str) -> bool {
    matches!(text.len(), SHA1_DIGITS | SHA256_DIGITS)
        && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Parses the output of git-ls-remote(1), in which the commit of an annotated tag follows the tag.
fn parse_refs(output: &str) -> BTreeMap<String, String> {
    let mut refs = BTreeMap::new();
    for (id, name) in output.lines().filter_map(|line| line.split_once('\t')) {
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
