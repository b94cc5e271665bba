//! Fetches the catalog's repository on first use, and keeps its templates in memory.
//!
//! Nothing is checked out: the few text files of each template are read from the commit's archive.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Read as _, Seek as _};
use std::sync::Arc;

use shoal_compose::catalog::{Catalog, MAX_FILE_BYTES};
use shoal_engine::{FetchError, GitClient, Node, RemoteRepository};
use shoal_lock::Mutex;
use shoal_proto::git_url::{GitUrl, GitUrlError};
use shoal_proto::v1::TemplateCatalog;
use tokio::sync::Semaphore;

/// Maximum size of the download and of the commit's files, most of which are logos.
const MAX_REPOSITORY_BYTES: u64 = 256 << 20;
/// Maximum size of the files that are kept.
const MAX_TEXT_BYTES: usize = 16 << 20;
/// Separates the catalog from the stacks in the cache of [`GitClient`]. No stack can have this name.
const CACHE_SCOPE: &str = "(templates)";
/// The lengths of SHA-1 and SHA-256 commit IDs.
const COMMIT_ID_LENGTHS: [usize; 2] = [40, 64];

/// Why the catalog at a URL cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot fetch the template catalog {url}: {cause}")]
pub(super) struct CatalogError {
    url: String,
    cause: Cause,
}

#[derive(Debug, thiserror::Error)]
enum Cause {
    #[error(transparent)]
    Url(#[from] GitUrlError),
    #[error("{0} is not installed on this node")]
    NotInstalled(&'static str),
    #[error("it has no branch or tag {0:?}; a commit needs its full ID")]
    NoReference(String),
    #[error("it is too large")]
    TooLarge,
    #[error("it has no templates; expected files such as blueprints/NAME/template.toml")]
    Empty,
    #[error(transparent)]
    Fetch(FetchError),
    #[error(transparent)]
    Archive(#[from] io::Error),
}

impl From<FetchError> for Cause {
    /// Replaces the messages that give advice for Git sources.
    fn from(error: FetchError) -> Self {
        match error {
            FetchError::NotInstalled(program) => Self::NotInstalled(program),
            FetchError::OverLimit(_) => Self::TooLarge,
            other => Self::Fetch(other),
        }
    }
}

/// The templates of one commit.
pub(super) struct Fetched {
    source: TemplateCatalog,
    pub(super) commit: String,
    pub(super) catalog: Catalog,
}

/// The catalog that was fetched last.
pub(super) struct CatalogCache {
    git: GitClient,
    /// Lets one call fetch at a time, so that concurrent calls share its result.
    turn: Semaphore,
    last: Mutex<Option<Arc<Fetched>>>,
}

impl CatalogCache {
    pub(super) fn new(node: Node) -> Self {
        Self { git: GitClient::new(node), turn: Semaphore::new(1), last: Mutex::new(None) }
    }

    /// Returns the current commit of `source`, or the known commit if its server cannot be reached.
    pub(super) async fn get(&self, source: &TemplateCatalog) -> Result<Arc<Fetched>, CatalogError> {
        let _turn = self.turn.acquire().await;
        let known = self.last().filter(|known| known.source == *source);

        let refreshed = self.refresh(source, known.clone()).await;
        match (refreshed, known) {
            (Ok(fetched), _) => {
                *self.last.lock() = Some(Arc::clone(&fetched));
                Ok(fetched)
            }
            (Err(Cause::Fetch(_)), Some(known)) => Ok(known),
            (Err(cause), _) => Err(CatalogError { url: source.url.clone(), cause }),
        }
    }

    fn last(&self) -> Option<Arc<Fetched>> {
        Option::clone(&self.last.lock())
    }

    async fn refresh(
        &self,
        source: &TemplateCatalog,
        known: Option<Arc<Fetched>>,
    ) -> Result<Arc<Fetched>, Cause> {
        let remote = remote(&source.url)?;
        let (reference, commit) = self.resolve(&remote, &source.reference).await?;
        if let Some(known) = known.filter(|known| known.commit == commit) {
            return Ok(known);
        }

        let fetch = self.git.fetch(CACHE_SCOPE, &remote, &reference, &commit, MAX_REPOSITORY_BYTES);
        let (_, archive) = fetch.await?;
        let (file, url) = (File::from(archive.descriptor()?), source.url.clone());
        let read = move || read_files(file).map(|files| Catalog::read(&url, &files));
        let catalog = shoal_spawn::blocking(read).await.map_err(io::Error::other)??;
        Ok(Arc::new(Fetched { source: source.clone(), commit, catalog }))
    }

    /// Returns the full name of `reference`, which is empty for a commit ID, and its commit.
    async fn resolve(
        &self,
        remote: &RemoteRepository,
        reference: &str,
    ) -> Result<(String, String), Cause> {
        let is_hex = reference.bytes().all(|byte| byte.is_ascii_hexdigit());
        if is_hex && COMMIT_ID_LENGTHS.contains(&reference.len()) {
            return Ok((String::new(), reference.to_ascii_lowercase()));
        }

        let mut refs = self.git.list_refs(remote).await?;
        let reference = if reference.is_empty() { "HEAD" } else { reference };
        let names = ["refs/heads/", "refs/tags/", ""].map(|prefix| format!("{prefix}{reference}"));
        let found = names.iter().find_map(|name| refs.remove_entry(name));
        found.ok_or_else(|| Cause::NoReference(reference.to_owned()))
    }
}

fn remote(url: &str) -> Result<RemoteRepository, GitUrlError> {
    Ok(RemoteRepository {
        url: url.to_owned(),
        parts: url.parse::<GitUrl>()?,
        basic_auth: None,
        ca_pem: String::new(),
        private_key: String::new(),
        host_keys: Vec::new(),
        // Only an admin can set the URL.
        is_trusted: true,
    })
}

/// Returns the files that a catalog uses. Symlinks, large files and binary files are left out.
fn read_files(mut archive: File) -> Result<BTreeMap<String, String>, Cause> {
    archive.rewind()?;
    let mut archive = tar::Archive::new(BufReader::new(archive));
    let mut files = BTreeMap::new();
    let mut total_bytes = 0;

    for entry in archive.entries()? {
        let mut entry = entry?;
        let path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        let is_readable = entry.header().entry_type().is_file() && entry.size() <= MAX_FILE_BYTES;
        if !is_readable || !Catalog::uses(&path) {
            continue;
        }

        let mut content = Vec::new();
        total_bytes += entry.read_to_end(&mut content)?;
        if total_bytes > MAX_TEXT_BYTES {
            return Err(Cause::TooLarge);
        }
        if let Ok(text) = shoal_compose::text::decode(&content) {
            files.insert(path, text);
        }
    }

    match files.keys().any(|path| path.starts_with("blueprints/")) {
        true => Ok(files),
        false => Err(Cause::Empty),
    }
}
