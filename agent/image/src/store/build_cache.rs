//! The build cache, which maps cache keys to step results.
//!
//! Each entry is a small file under `build/steps` that is replaced atomically, so it survives an
//! agent crash. A power failure can also lose layer data, so entries from an earlier boot are used
//! only if they were synced ([`BuildCache::mark_synced`]).

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use shoal_files::atomic;
use shoal_lock::{Mutex, MutexGuard};

use super::Inner;
use super::content::Content;
use super::layout::{Layout, names};
use crate::error::ImageError;
use crate::oci::digest::Digest;

/// Idle time after which an entry is removed.
const MAX_IDLE_TIME: Duration = Duration::from_secs(30 * 24 * 3600);
/// The cache may use the disk size divided by this number, but at least `MIN_SIZE_LIMIT` bytes.
const DISK_DIVISOR: u64 = 10;
const MIN_SIZE_LIMIT: u64 = 2 << 30;
/// The file that holds the highest sequence number known to be on disk.
const SYNCED: &str = "synced";
/// The key of the image config that has the cache scope of a preview's build.
pub(crate) const PREVIEW_SCOPE_KEY: &str = "shoal.build.scope";

/// The result of a build step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StepResult {
    /// The identity of the result, from which the keys of later steps derive.
    pub(crate) id: Digest,
    /// A human-readable description, such as "RUN make".
    pub(crate) description: String,
    /// The layer's diff ID, or `None` if the step changed nothing.
    pub(crate) layer: Option<Digest>,
    /// The creation time recorded in image histories.
    pub(crate) created: SystemTime,
    /// The digest of the operation, independent of its inputs.
    pub(crate) about: Digest,
}

/// The scope that has written a cache entry, and whether others may read it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct StepOrigin {
    /// The cache scope of the build.
    pub(crate) scope: String,
    /// Whether a preview may reuse the result.
    pub(crate) is_shareable: bool,
}

/// A persisted cache entry.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Entry {
    result: StepResult,
    #[serde(default)]
    origin: StepOrigin,
    /// All cache keys that map to this result.
    keys: BTreeSet<Digest>,
    used: SystemTime,
    uses: u64,
    /// The sequence number, in write order.
    number: u64,
    /// The ID of the boot in which the entry was written.
    boot: String,
}

/// A build step in the build cache listing.
#[derive(Debug, Clone)]
pub struct CachedStep {
    /// The entry's primary cache key.
    pub id: Digest,
    /// The instruction that produced the entry.
    pub description: String,
    /// The disk usage of the layer in bytes.
    pub size: u64,
    /// The creation time.
    pub created: SystemTime,
    /// The time of the last use.
    pub used: SystemTime,
    /// The number of cache hits.
    pub uses: u64,
    /// Whether an image, container or build also uses the layer, so that pruning the entry frees no
    /// space.
    pub in_use: bool,
}

/// Filters for pruning the build cache.
#[derive(Debug, Clone, Default)]
pub struct PruneSteps {
    /// Only prune entries that were last used before this time.
    pub until: Option<SystemTime>,
    /// Stop pruning once the cache is no larger than this many bytes.
    pub keep_bytes: u64,
}

pub(crate) struct BuildCache {
    dir: PathBuf,
    boot: String,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The entries by primary key, which is also their file name.
    entries: BTreeMap<Digest, Entry>,
    /// The primary key for each cache key.
    ids: BTreeMap<Digest, Digest>,
    /// The number of entries per [`StepResult::about`].
    operations: BTreeMap<Digest, usize>,
    /// The highest sequence number so far.
    number: u64,
    /// Entries used since they were last written, and whether each must be written at the next
    /// opportunity.
    used: BTreeMap<Digest, bool>,
}

impl BuildCache {
    /// Loads the cache and pins each entry's layer for as long as the entry exists.
    pub(crate) fn load(layout: &Layout, content: &Content) -> Result<Self, ImageError> {
        let dir = layout.build().join("steps");
        fs::create_dir_all(&dir).map_err(|error| ImageError::io("create", &dir, error))?;
        let boot = super::boot_id().trim().to_owned();
        let synced = fs::read_to_string(layout.build().join(SYNCED)).ok();
        let synced: u64 = synced.and_then(|text| text.trim().parse().ok()).unwrap_or(0);
        let mut state = State { number: synced, ..State::default() };
        for name in names(&dir)? {
            let path = dir.join(&name);
            let entry = fs::read(&path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
            let is_valid = |entry: &Entry| {
                let layer = entry.result.layer.as_ref();
                let is_layer_stored = layer.is_none_or(|layer| content.layer_size(layer).is_some());
                let is_intact = entry.boot == boot || entry.number <= synced;
                is_layer_stored && is_intact
            };
            let id = format!("sha256:{name}").parse::<Digest>();
            match (id, entry.filter(is_valid)) {
                (Ok(id), Some(entry)) => {
                    state.number = state.number.max(entry.number);
                    content.pin(entry.result.layer.as_slice());
                    state.insert(id, entry);
                }
                // Remove partial and stale entries.
                _ => fs::remove_file(&path).map_err(|e| ImageError::io("remove", &path, e))?,
            }
        }
        Ok(Self { dir, boot, state: Mutex::new(state) })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn path(&self, id: &Digest) -> PathBuf {
        self.dir.join(id.hex())
    }

    /// Records that all entries up to sequence `number` are durable.
    fn mark_synced(&self, number: u64) {
        let path = self.dir.with_file_name(SYNCED);
        // If this fails, a power failure only causes some steps to run again.
        if let Err(error) = atomic::replace_unsynced(&path, number.to_string().as_bytes()) {
            tracing::warn!(%error, "cannot record the build cache sync point");
        }
    }

    fn write(&self, id: &Digest, entry: &Entry) -> Result<(), ImageError> {
        let path = self.path(id);
        let bytes = serde_json::to_vec(entry).unwrap_or_default();
        atomic::replace_unsynced(&path, &bytes)
            .map_err(|error| ImageError::io("write", &path, error))
    }
}

impl State {
    fn insert(&mut self, id: Digest, entry: Entry) {
        for key in &entry.keys {
            self.ids.insert(key.clone(), id.clone());
        }
        *self.operations.entry(entry.result.about.clone()).or_default() += 1;
        self.entries.insert(id, entry);
    }

    fn remove(&mut self, id: &Digest) -> Option<Entry> {
        let entry = self.entries.remove(id)?;
        self.used.remove(id);
        for key in &entry.keys {
            // The key may now belong to another entry.
            if self.ids.get(key) == Some(id) {
                self.ids.remove(key);
            }
        }
        if let Some(count) = self.operations.get_mut(&entry.result.about) {
            *count -= 1;
            if *count == 0 {
                self.operations.remove(&entry.result.about);
            }
        }
        Some(entry)
    }
}

/// Returns the number of hours since the Unix epoch.
fn hour(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs() / 3600
}

impl Inner {
    /// Syncs the store's filesystem and marks the build cache as durable. This can block for a long
    /// time.
    pub(crate) fn sync(&self) -> Result<(), ImageError> {
        let number = self.steps.state().number;
        self.content.sync()?;
        self.steps.mark_synced(number);
        Ok(())
    }

    /// Returns whether the cache is locked, in which case a lookup could block on disk I/O.
    pub(crate) fn is_build_cache_busy(&self) -> bool {
        self.steps.state.is_locked()
    }

    /// Returns whether this operation has been cached for any inputs.
    pub(crate) fn knows_step(&self, operation: &Digest) -> bool {
        self.steps.state().operations.contains_key(operation)
    }

    /// Returns the directory of the most recent layer produced by the same operation.
    pub(crate) fn last_layer(&self, operation: &Digest) -> Option<PathBuf> {
        let state = self.steps.state();
        let same = state.entries.values().filter(|entry| entry.result.about == *operation);
        let last = same.max_by_key(|entry| entry.number)?;
        self.content.layer_files(last.result.layer.as_ref()?)
    }

    /// Returns the result for the first known key, and registers the other keys as aliases.
    pub(crate) fn find_step(&self, keys: &[Digest]) -> Option<StepResult> {
        let mut state = self.steps.state();
        let State { entries, ids, used, .. } = &mut *state;
        let id = keys.iter().find_map(|key| ids.get(key).cloned())?;
        let entry = entries.get_mut(&id)?;
        let now = SystemTime::now();
        let mut is_dirty = hour(entry.used) != hour(now);
        for key in keys {
            if entry.keys.insert(key.clone()) {
                ids.insert(key.clone(), id.clone());
                is_dirty = true;
            }
        }
        entry.used = now;
        entry.uses += 1;
        *used.entry(id).or_default() |= is_dirty;
        Some(entry.result.clone())
    }

    /// Returns the result for the first key whose entry is shareable. Changes no entry.
    pub(crate) fn find_shareable_step(&self, keys: &[Digest]) -> Option<StepResult> {
        let state = self.steps.state();
        let mut entries = keys.iter().filter_map(|key| state.entries.get(state.ids.get(key)?));
        entries.find(|entry| entry.origin.is_shareable).map(|entry| entry.result.clone())
    }

    /// Persists new aliases and last-use times with hourly granularity. With `persist_all`,
    /// persists all usage data. Usage that has not been persisted is lost in a crash.
    pub(crate) fn persist_usage(&self, persist_all: bool) {
        let mut state = self.steps.state();
        let State { entries, used, .. } = &mut *state;
        used.retain(|id, is_dirty| {
            let Some(entry) = entries.get(id).filter(|_| *is_dirty || persist_all) else {
                return true;
            };
            if let Err(error) = self.steps.write(id, entry) {
                tracing::warn!(%error, "cannot record build cache usage");
            }
            false
        });
    }

    /// Caches a result, replacing any entries for `keys`. Its layer must be stored and leased.
    pub(crate) fn cache_step(
        &self,
        keys: &[Digest],
        result: StepResult,
        origin: StepOrigin,
    ) -> Result<(), ImageError> {
        let Some(id) = keys.first().cloned() else { return Ok(()) };
        let mut state = self.steps.state();
        self.content.pin(result.layer.as_slice());
        for key in keys {
            let Some(old_id) = state.ids.get(key).cloned() else { continue };
            if let Some(old_entry) = state.remove(&old_id) {
                self.delete_step(&old_id, &old_entry);
            }
        }
        state.number += 1;
        let entry = Entry {
            result,
            origin,
            keys: keys.iter().cloned().collect(),
            used: SystemTime::now(),
            uses: 0,
            number: state.number,
            boot: self.steps.boot.clone(),
        };
        let written = self.steps.write(&id, &entry);
        if written.is_err() {
            self.content.unpin(entry.result.layer.as_slice());
            return written;
        }
        state.insert(id, entry);
        Ok(())
    }

    fn delete_step(&self, id: &Digest, entry: &Entry) {
        let path = self.steps.path(id);
        if let Err(error) = fs::remove_file(&path) {
            tracing::warn!(path = %path.display(), %error, "cannot remove a cached step");
        }
        self.content.unpin(entry.result.layer.as_slice());
    }

    pub(crate) fn cached_steps(&self) -> Vec<CachedStep> {
        let state = self.steps.state();
        // Each entry pins its layer once, so any further pins belong to another user.
        let mut cache_pins: BTreeMap<&Digest, usize> = BTreeMap::new();
        for layer in state.entries.values().filter_map(|entry| entry.result.layer.as_ref()) {
            *cache_pins.entry(layer).or_default() += 1;
        }
        let needed = self.catalog.with_locked(|index| self.content.needed(index));
        let mut steps: Vec<_> = state
            .entries
            .iter()
            .map(|(id, entry)| {
                let layer = entry.result.layer.as_ref();
                let is_used_elsewhere = |layer: &Digest| {
                    needed.contains(layer) || self.content.pins(layer) > cache_pins[layer]
                };
                CachedStep {
                    id: id.clone(),
                    description: entry.result.description.clone(),
                    size: layer.map_or(0, |layer| self.content.layer_disk_usage(layer)),
                    created: entry.result.created,
                    used: entry.used,
                    uses: entry.uses,
                    in_use: layer.is_some_and(is_used_elsewhere),
                }
            })
            .collect();
        steps.sort_by_key(|step| step.used);
        steps
    }

    /// Removes entries, least recently used first. Returns their IDs and the bytes freed.
    pub(crate) fn prune_steps(&self, options: &PruneSteps) -> (Vec<Digest>, u64) {
        let before = self.content.collected();
        let steps = self.cached_steps();
        let mut total: u64 = steps.iter().filter(|step| !step.in_use).map(|step| step.size).sum();
        let mut removed = Vec::new();
        for step in steps {
            let is_spared = options.until.is_some_and(|until| step.used >= until);
            if is_spared || (options.keep_bytes > 0 && total <= options.keep_bytes) {
                continue;
            }
            let entry = self.steps.state().remove(&step.id);
            if let Some(entry) = entry {
                self.delete_step(&step.id, &entry);
                total -= if step.in_use { 0 } else { step.size.min(total) };
                removed.push(step.id);
            }
        }
        if !removed.is_empty() {
            self.collect_garbage();
        }
        (removed, self.content.collected() - before)
    }

    /// Removes all entries that the builds of `scope` have written.
    pub(crate) fn remove_steps_of(&self, scope: &str) {
        let mut state = self.steps.state();
        let own = state.entries.iter().filter(|(_, entry)| entry.origin.scope == scope);
        let ids: Vec<Digest> = own.map(|(id, _)| id.clone()).collect();
        for id in &ids {
            if let Some(entry) = state.remove(id) {
                self.delete_step(id, &entry);
            }
        }
        drop(state);

        if !ids.is_empty() {
            self.collect_garbage();
        }
    }

    /// Removes the entries whose layer has no other user, if `is_selected` accepts their scope and
    /// layer. Returns the bytes freed.
    pub(crate) fn prune_unused_steps(&self, is_selected: impl Fn(&str, &Digest) -> bool) -> u64 {
        let before = self.content.collected();
        let mut has_removed = false;
        for step in self.cached_steps().iter().filter(|step| !step.in_use) {
            let mut state = self.steps.state();
            let Some(Entry { result, origin, .. }) = state.entries.get(&step.id) else { continue };
            if result.layer.as_ref().is_some_and(|layer| is_selected(&origin.scope, layer))
                && let Some(entry) = state.remove(&step.id)
            {
                self.delete_step(&step.id, &entry);
                has_removed = true;
            }
        }

        if has_removed {
            self.collect_garbage();
        }
        self.content.collected() - before
    }

    /// Removes expired entries and enforces the cache size limit.
    pub(crate) fn trim_steps(&self) {
        self.persist_usage(false);
        let root = self.content.layout().root();
        let disk = rustix::fs::statvfs(root);
        let size = disk.map_or(0, |disk| disk.f_blocks.saturating_mul(disk.f_frsize));
        let old = PruneSteps { until: SystemTime::now().checked_sub(MAX_IDLE_TIME), keep_bytes: 0 };
        let large =
            PruneSteps { until: None, keep_bytes: (size / DISK_DIVISOR).max(MIN_SIZE_LIMIT) };
        for options in [old, large] {
            let (removed, freed) = self.prune_steps(&options);
            if !removed.is_empty() {
                tracing::info!(steps = removed.len(), bytes = freed, "build cache trimmed");
            }
        }
    }
}
