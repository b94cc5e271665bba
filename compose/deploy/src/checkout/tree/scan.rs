//! Lists the files of build contexts, once for each directory and set of ignore rules.
//!
//! A sync needs each list for its inputs, its preview and its builds, and services often share a
//! context. A tree does not change once its project is loaded.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use prost::Message;
use sha2::{Digest, Sha256};
use shoal_dockerfile::{Ignore, Matches};
use shoal_lock::Mutex;
use shoal_proto::v1::ListedFile;

use super::{Node, Tree};

/// Maximum memory for the scans that a tree keeps.
const MAX_KEPT_BYTES: usize = 64 << 20;
/// The memory for an entry of a scan and its listing, without the name.
const ENTRY_BYTES: usize = 160;

/// The scans of a tree, by directory and rules.
pub(super) type Scans = Mutex<BTreeMap<(PathBuf, String), Arc<Scan>>>;

/// The entries of a context that need attention. Their paths are relative to the context.
#[derive(Default)]
pub(in crate::checkout) struct Scan {
    /// The entries whose contents the archive lacks.
    pub(in crate::checkout) unfetched: Vec<PathBuf>,
    pub(in crate::checkout) symlinks: Vec<PathBuf>,
    listing: OnceLock<Arc<Listing>>,
    /// The memory that the scan needs once it has a listing.
    bytes: usize,
}

/// The files of a context.
pub(in crate::checkout) struct Listing {
    /// The entries in the order of [`Tree::walk`]. Each version is a hash of the mode and the contents.
    pub(in crate::checkout) files: Vec<ListedFile>,
    /// Whether `files` is empty because only the hashes were kept from an earlier sync.
    pub(in crate::checkout) is_recalled: bool,
    /// The size of `files` in memory.
    pub(in crate::checkout) bytes: usize,
    /// The SHA-256 of the encoded `files`.
    pub(in crate::checkout) digest: [u8; 32],
    /// A hasher that has received only the number of files and their encoding.
    hasher: Sha256,
}

impl Listing {
    fn new(files: Vec<ListedFile>) -> Self {
        let encoded = encode(&files);
        Self {
            bytes: files.len() * size_of::<ListedFile>() + encoded.len(),
            digest: Sha256::digest(&encoded).into(),
            hasher: Sha256::new_with_prefix(files.len().to_be_bytes()).chain_update(&encoded),
            files,
            is_recalled: false,
        }
    }

    pub(super) fn without_files(&self) -> Self {
        Self { files: Vec::new(), is_recalled: true, hasher: self.hasher.clone(), ..*self }
    }

    /// Adds the files to `hasher`, or to a new hasher. Only the latter works for a recalled listing.
    pub(in crate::checkout) fn add_to(&self, hasher: Option<Sha256>) -> Sha256 {
        let Some(hasher) = hasher else { return self.hasher.clone() };
        hasher.chain_update(self.files.len().to_be_bytes()).chain_update(encode(&self.files))
    }
}

fn encode(files: &[ListedFile]) -> Vec<u8> {
    let mut encoded = Vec::new();
    files.iter().for_each(|file| encoded.extend(file.encode_length_delimited_to_vec()));
    encoded
}

impl Tree {
    /// Scans the entries of the context `dir` that the ignore `rules` leave.
    pub(in crate::checkout) fn scan(&self, dir: &Path, rules: &str) -> io::Result<Arc<Scan>> {
        let key = (dir.to_owned(), rules.to_owned());
        if let Some(known) = self.scans.lock().get(&key) {
            return Ok(Arc::clone(known));
        }

        let mut scan = Scan { bytes: ENTRY_BYTES + rules.len(), ..Scan::default() };
        for (name, node) in self.included(dir, rules)? {
            scan.bytes += ENTRY_BYTES + 2 * name.as_os_str().len();
            if matches!(node, Node::Symlink(_)) {
                scan.symlinks.push(name.to_owned());
            } else if self.unfetched(&dir.join(name), node)?.is_some() {
                scan.unfetched.push(name.to_owned());
            }
        }

        let mut scans = self.scans.lock();
        if scans.values().map(|kept| kept.bytes).sum::<usize>() + scan.bytes > MAX_KEPT_BYTES {
            scans.clear();
        }
        Ok(Arc::clone(scans.entry(key).or_insert(Arc::new(scan))))
    }

    /// Lists the entries of the context `dir` that the ignore `rules` leave.
    pub(in crate::checkout) fn list(&self, dir: &Path, rules: &str) -> io::Result<Arc<Listing>> {
        let scan = self.scan(dir, rules)?;
        if let Some(known) = scan.listing.get() {
            return Ok(Arc::clone(known));
        }

        let entries = self.included(dir, rules)?.into_iter();
        let files = entries.map(|(name, node)| self.describe(name, node));
        let listing = Listing::new(files.collect::<io::Result<_>>()?);
        if scan.unfetched.is_empty() {
            self.remember(dir, rules, &listing);
        }
        Ok(Arc::clone(scan.listing.get_or_init(|| Arc::new(listing))))
    }

    /// Returns the entries of `dir` that the ignore `rules` leave. Secret files are left out, so that
    /// `COPY .` puts none in an image.
    fn included<'a>(&'a self, dir: &'a Path, rules: &str) -> io::Result<Vec<(&'a Path, &'a Node)>> {
        let ignore = Ignore::parse(".dockerignore", rules).map_err(io::Error::other)?;
        let mut files = Vec::new();

        // An ignored directory is listed only when one of its entries is. Each ancestor therefore
        // holds its matching rules, and its entry until that has been listed.
        let mut ancestors: Vec<(Matches, Option<(&Path, &Node)>)> = vec![Default::default()];
        for (name, node) in self.walk(dir).skip(1) {
            self.visit()?;
            ancestors.truncate(name.components().count());
            let Some((of_parent, _)) = ancestors.last() else { break };
            let text = name.to_string_lossy();
            let matches = ignore.matches(&text, of_parent);
            let is_included = match node {
                Node::Secret(_) => false,
                // It may be a directory with included entries.
                Node::Deferred => !ignore.ignores_all_in(&text, &matches),
                _ => !matches.is_ignored(),
            };

            ancestors.push((matches, Some((name, node))));
            if is_included {
                files.extend(ancestors.iter_mut().filter_map(|(_, entry)| entry.take()));
            }
        }
        Ok(files)
    }

    fn describe(&self, name: &Path, node: &Node) -> io::Result<ListedFile> {
        Ok(ListedFile {
            path: name.as_os_str().as_bytes().to_vec(),
            version: self.hash(&node.mode().to_be_bytes(), node)?.to_vec(),
            is_dir: matches!(node, Node::Dir | Node::Submodule),
        })
    }
}
