//! Remembers the hashes of build contexts between syncs, so that an unchanged context is not exported.
//!
//! The archive gives some directories a version, which covers Git's tree ID and the attributes that
//! apply to it. With the ignore rules and the paths of the secret files, it determines a listing.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use sha2::{Digest, Sha256};
use shoal_lock::Mutex;

use super::{Listing, Tree};

/// Maximum number of contexts of all stacks. Each takes about 300 bytes.
const MAX_CONTEXTS: usize = 4096;

type Hash = [u8; 32];
/// The version and the hashes of a context's last listing, by stack, directory and rules.
type KnownContexts = BTreeMap<Hash, (Hash, Arc<Listing>)>;

/// The results of [`Tree::recall`]. They must not change once they have decided what is exported.
pub(super) type Recalled = Mutex<BTreeMap<Hash, Option<Arc<Listing>>>>;

static KNOWN: LazyLock<Mutex<KnownContexts>> = LazyLock::new(Mutex::default);

impl Tree {
    /// Returns the listing that an earlier sync has made of the same context, without its files.
    pub(in crate::checkout) fn recall(&self, dir: &Path, rules: &str) -> Option<Arc<Listing>> {
        self.observer.as_ref().filter(|observer| observer.may_recall())?;
        let (key, version) = self.identify(dir, rules)?;
        let look_up = || {
            let (known_version, listing) = KNOWN.lock().get(&key).cloned()?;
            (known_version == version).then_some(listing)
        };
        self.recalled.lock().entry(key).or_insert_with(look_up).clone()
    }

    /// Returns whether [`Self::recall`] has returned a listing.
    pub(in crate::checkout) fn has_recalled(&self) -> bool {
        self.recalled.lock().values().any(Option::is_some)
    }

    /// Keeps later syncs from recalling the contexts that this one has recalled.
    pub(in crate::checkout) fn forget_recalled(&self) {
        let recalled = self.recalled.lock();
        KNOWN.lock().retain(|key, _| !recalled.contains_key(key));
    }

    /// Keeps the hashes of `listing`, which must lack no contents.
    pub(super) fn remember(&self, dir: &Path, rules: &str, listing: &Listing) {
        let Some((key, version)) = self.identify(dir, rules) else { return };
        let mut known = KNOWN.lock();
        if known.len() >= MAX_CONTEXTS {
            known.clear();
        }
        known.insert(key, (version, Arc::new(listing.without_files())));
    }

    /// Returns the key and the version of a context.
    fn identify(&self, dir: &Path, rules: &str) -> Option<(Hash, Hash)> {
        let stack = &self.observer.as_ref()?.stack;
        let version = self.versions.get(dir)?;
        let secrets: Vec<&PathBuf> =
            self.secret_paths.iter().filter(|path| path.starts_with(dir)).collect();
        let key = Sha256::digest(format!("{stack:?} {dir:?} {rules:?}"));
        Some((key.into(), Sha256::digest(format!("{version:?} {secrets:?}")).into()))
    }
}
