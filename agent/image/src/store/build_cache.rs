//! What the steps of builds have made, by what went into them: a step whose key is here need not run again.
//!
//! Each is a small file of its own below `build/steps`, replaced atomically, so that an agent that is killed leaves the
//! old one or the new one. A power cut can also lose what a layer's files held: what was written in an earlier boot
//! of the host counts only if the disk had it by then ([`Steps::synced`]).

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError, TryLockError};
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use shoal_files::atomic;

use super::Inner;
use super::content::Content;
use super::layout::{Layout, names};
use crate::error::ImageError;
use crate::oci::digest::Digest;

/// What nobody has used for so long goes.
const AGE: Duration = Duration::from_secs(30 * 24 * 3600);
/// The part of the disk that all of it may take, and how much that is at the least.
const PART: u64 = 10;
const LEAST: u64 = 2 << 30;
const SYNCED: &str = "synced";

/// A result of a step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Made {
    /// For people: "RUN make".
    pub(crate) description: String,
    /// The layer; none when it has changed nothing.
    pub(crate) layer: Option<Digest>,
    /// When it was made, which is what images say of it.
    pub(crate) created: SystemTime,
    /// What the step does, whatever it does it to.
    pub(crate) about: Digest,
}

/// One that is kept.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Entry {
    made: Made,
    /// What it is found by: there may be several ways to the same.
    keys: BTreeSet<Digest>,
    used: SystemTime,
    uses: u64,
    /// They are numbered as they are written.
    number: u64,
    boot: String,
}

/// A line of the list.
#[derive(Debug, Clone)]
pub struct CachedStep {
    /// One of its keys.
    pub id: Digest,
    /// What made it.
    pub description: String,
    /// Bytes of its layer on the disk.
    pub size: u64,
    /// When it was made.
    pub created: SystemTime,
    /// When it was used last.
    pub used: SystemTime,
    /// How often since it was made.
    pub uses: u64,
    /// An image, a container or a build needs its layer: without the entry, that stays.
    pub in_use: bool,
}

/// Which of them go.
#[derive(Debug, Clone, Default)]
pub struct PruneSteps {
    /// Only those that were not used since.
    pub until: Option<SystemTime>,
    /// Stop when all take no more than this.
    pub keep_bytes: u64,
}

pub(crate) struct Steps {
    dir: PathBuf,
    boot: String,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// By one of their keys, which names their file.
    entries: BTreeMap<Digest, Entry>,
    /// All keys, and what they lead to.
    ids: BTreeMap<Digest, Digest>,
    /// How many there are of each [`Made::about`].
    about: BTreeMap<Digest, usize>,
    number: u64,
    /// Those that were used since their files were written, and whether that is soon to be known there.
    used: BTreeMap<Digest, bool>,
}

impl Steps {
    /// Reads what is kept. Layers that are there for one are pinned as long as it is.
    pub(crate) fn load(layout: &Layout, content: &Content) -> Result<Self, ImageError> {
        let dir = layout.build().join("steps");
        fs::create_dir_all(&dir).map_err(|error| ImageError::io("create", &dir, error))?;
        let boot = super::boot().trim().to_owned();
        let synced = fs::read_to_string(layout.build().join(SYNCED)).ok();
        let synced: u64 = synced.and_then(|text| text.trim().parse().ok()).unwrap_or(0);
        let mut state = State { number: synced, ..State::default() };
        for name in names(&dir)? {
            let path = dir.join(&name);
            let entry = fs::read(&path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
            let is_here = |entry: &Entry| {
                let layer = entry.made.layer.as_ref();
                layer.is_none_or(|layer| content.layer_size(layer).is_some())
                    && (entry.boot == boot || entry.number <= synced)
            };
            let id = format!("sha256:{name}").parse::<Digest>();
            match (id, entry.filter(is_here)) {
                (Ok(id), Some(entry)) => {
                    state.number = state.number.max(entry.number);
                    content.pin(entry.made.layer.as_slice());
                    state.insert(id, entry);
                }
                // What was being written, or is of no use.
                _ => fs::remove_file(&path).map_err(|e| ImageError::io("remove", &path, e))?,
            }
        }
        Ok(Self { dir, boot, state: Mutex::new(state) })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn path(&self, id: &Digest) -> PathBuf {
        self.dir.join(id.hex())
    }

    /// Remembers that the disk has all up to a number.
    fn synced(&self, number: u64) {
        let path = self.dir.with_file_name(SYNCED);
        // Without it a power cut costs some steps, which then run again.
        if let Err(error) = atomic::replace_unsynced(&path, number.to_string().as_bytes()) {
            tracing::warn!(%error, "can't remember what of the build cache is on the disk");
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
        *self.about.entry(entry.made.about.clone()).or_default() += 1;
        self.entries.insert(id, entry);
    }

    fn remove(&mut self, id: &Digest) -> Option<Entry> {
        let entry = self.entries.remove(id)?;
        self.used.remove(id);
        for key in &entry.keys {
            // It may lead to another one by now.
            if self.ids.get(key) == Some(id) {
                self.ids.remove(key);
            }
        }
        if let Some(count) = self.about.get_mut(&entry.made.about) {
            *count -= 1;
            if *count == 0 {
                self.about.remove(&entry.made.about);
            }
        }
        Some(entry)
    }
}

/// The number of an hour since 1970.
fn hour(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs() / 3600
}

impl Inner {
    /// Writes everything to the disk, so that an index may name it. Blocks for as long as it takes.
    pub(crate) fn sync(&self) -> Result<(), ImageError> {
        let number = self.steps.state().number;
        self.content.sync()?;
        self.steps.synced(number);
        Ok(())
    }

    /// Whether somebody writes a step down in this moment: whoever looks for one waits for the disk.
    pub(crate) fn writes_step(&self) -> bool {
        matches!(self.steps.state.try_lock(), Err(TryLockError::WouldBlock))
    }

    /// Whether a step that does the same was ever run, on whatever.
    pub(crate) fn knows_step(&self, about: &Digest) -> bool {
        self.steps.state().about.contains_key(about)
    }

    /// Where the files are of what a step that does the same has made last.
    pub(crate) fn last_layer(&self, about: &Digest) -> Option<PathBuf> {
        let state = self.steps.state();
        let same = state.entries.values().filter(|entry| entry.made.about == *about);
        let last = same.max_by_key(|entry| entry.number)?;
        self.content.layer_files(last.made.layer.as_ref()?)
    }

    /// What the first of the keys leads to that is known; the others lead there from then on.
    pub(crate) fn find_step(&self, keys: &[Digest]) -> Option<Made> {
        let mut state = self.steps.state();
        let State { entries, ids, used, .. } = &mut *state;
        let id = keys.iter().find_map(|key| ids.get(key).cloned())?;
        let entry = entries.get_mut(&id)?;
        let now = SystemTime::now();
        let mut is_news = hour(entry.used) != hour(now);
        for key in keys {
            if entry.keys.insert(key.clone()) {
                ids.insert(key.clone(), id.clone());
                is_news = true;
            }
        }
        entry.used = now;
        entry.uses += 1;
        *used.entry(id).or_default() |= is_news;
        Some(entry.made.clone())
    }

    /// Writes down what else leads to steps that were used, and in which hour that was; at the agent's end all of it. After
    /// one that was killed before, it is as if they had not been used.
    pub(crate) fn keep_uses(&self, is_end: bool) {
        let mut state = self.steps.state();
        let State { entries, used, .. } = &mut *state;
        used.retain(|id, is_news| {
            let Some(entry) = entries.get(id).filter(|_| *is_news || is_end) else { return true };
            if let Err(error) = self.steps.write(id, entry) {
                tracing::warn!(%error, "can't remember that a cached step was used");
            }
            false
        });
    }

    /// Keeps a result, whose layer is here and leased, in the place of what the keys led to.
    pub(crate) fn keep_step(&self, keys: &[Digest], made: Made) -> Result<(), ImageError> {
        let Some(id) = keys.first().cloned() else { return Ok(()) };
        let mut state = self.steps.state();
        self.content.pin(made.layer.as_slice());
        for key in keys {
            let old = state.ids.get(key).cloned();
            if let Some(old) = old.and_then(|old| Some((state.remove(&old)?, old))) {
                self.forget(&old.1, &old.0);
            }
        }
        state.number += 1;
        let entry = Entry {
            made,
            keys: keys.iter().cloned().collect(),
            used: SystemTime::now(),
            uses: 0,
            number: state.number,
            boot: self.steps.boot.clone(),
        };
        let written = self.steps.write(&id, &entry);
        if written.is_err() {
            self.content.unpin(entry.made.layer.as_slice());
            return written;
        }
        state.insert(id, entry);
        Ok(())
    }

    fn forget(&self, id: &Digest, entry: &Entry) {
        let path = self.steps.path(id);
        if let Err(error) = fs::remove_file(&path) {
            tracing::warn!(path = %path.display(), %error, "can't remove a cached step");
        }
        self.content.unpin(entry.made.layer.as_slice());
    }

    pub(crate) fn cached_steps(&self) -> Vec<CachedStep> {
        let state = self.steps.state();
        let mut own: BTreeMap<&Digest, usize> = BTreeMap::new();
        for layer in state.entries.values().filter_map(|entry| entry.made.layer.as_ref()) {
            *own.entry(layer).or_default() += 1;
        }
        let needed = self.catalog.hold(|index| self.content.needed(index));
        let mut steps: Vec<_> = state
            .entries
            .iter()
            .map(|(id, entry)| {
                let layer = entry.made.layer.as_ref();
                let others = |layer: &Digest| {
                    needed.contains(layer) || self.content.pins(layer) > own[layer]
                };
                CachedStep {
                    id: id.clone(),
                    description: entry.made.description.clone(),
                    size: layer.map_or(0, |layer| self.content.layer_room(layer)),
                    created: entry.made.created,
                    used: entry.used,
                    uses: entry.uses,
                    in_use: layer.is_some_and(others),
                }
            })
            .collect();
        steps.sort_by_key(|step| step.used);
        steps
    }

    /// Removes steps by their age, the oldest first; returns their ids and the bytes that the disk gets back.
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
                self.forget(&step.id, &entry);
                total -= if step.in_use { 0 } else { step.size.min(total) };
                removed.push(step.id);
            }
        }
        if !removed.is_empty() {
            self.collect();
        }
        (removed, self.content.collected() - before)
    }

    /// Keeps the cache in its bounds, and removes what nobody has used for long.
    pub(crate) fn trim_steps(&self) {
        self.keep_uses(false);
        let root = self.content.layout().root();
        let disk = rustix::fs::statvfs(root);
        let size = disk.map_or(0, |disk| disk.f_blocks.saturating_mul(disk.f_frsize));
        let old = PruneSteps { until: SystemTime::now().checked_sub(AGE), keep_bytes: 0 };
        let large = PruneSteps { until: None, keep_bytes: (size / PART).max(LEAST) };
        for options in [old, large] {
            let (removed, freed) = self.prune_steps(&options);
            if !removed.is_empty() {
                tracing::info!(steps = removed.len(), bytes = freed, "build cache trimmed");
            }
        }
    }
}
