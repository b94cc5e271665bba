//! Builds a COPY, ADD or WORKDIR layer or finds it in the cache. Everything from planning to
//! storing runs on one blocking thread.

use std::path::Path;
use std::sync::{Arc, PoisonError};
use std::time::SystemTime;

use serde_json::json;
use shoal_files::Folder;
use tokio::sync::Semaphore;

use super::chown;
use super::instruction::Put;
use super::plan::Plan;
use super::write::Older;
use crate::build::SharedState;
use crate::build::cache::remote::{Imported, Steps, Told};
use crate::build::cache::step_dedup::{OwnTwins, wait};
use crate::build::error::CopyError;
use crate::build::solve::stage_rootfs::{Files, Layer};
use crate::build::source::context::Opened;
use crate::oci::digest::Digest;
use crate::store::{Inner, Made};
use crate::task::cancel::Stop;

/// Maximum number of files that a layer shares with its previous version through hard links.
const MOST_SHARED: usize = 100_000;

/// The outcome of a build step.
#[derive(Clone)]
pub(in crate::build) struct Done {
    /// The new layer, or `None` if the step changed nothing.
    pub(in crate::build) layer: Option<Arc<Layer>>,
    pub(in crate::build) created: SystemTime,
    /// Whether the result came from the cache or from an identical concurrent step.
    pub(in crate::build) is_cached: bool,
    /// Whether the result is already recorded in the build cache.
    pub(in crate::build) is_kept: bool,
}

/// Builds the layer for one COPY, ADD or WORKDIR step.
#[derive(Clone)]
pub(in crate::build) struct Mason {
    pub(in crate::build) store: Arc<Inner>,
    pub(in crate::build) stop: Stop,
    /// `SOURCE_DATE_EPOCH`, in seconds since the Unix epoch.
    pub(in crate::build) epoch: Option<i64>,
    pub(in crate::build) created: SystemTime,
    /// Whether cached results are ignored.
    pub(in crate::build) is_fresh: bool,
    /// The cache keys of the step.
    pub(in crate::build) keys: Vec<Digest>,
    pub(in crate::build) told: Steps,
    /// Results imported with `--cache-from`.
    pub(in crate::build) imported: Arc<Imported>,
    pub(in crate::build) twins: Arc<OwnTwins>,
    pub(in crate::build) shared: Arc<SharedState>,
    pub(in crate::build) hashing: Arc<Semaphore>,
    /// The digest of the instruction, independent of its inputs.
    pub(in crate::build) about: Digest,
}

impl Mason {
    /// Looks up the step's keys in the local and imported caches.
    pub(in crate::build) fn find(&self) -> Option<Done> {
        if self.is_fresh || self.keys.is_empty() {
            return None;
        }
        let made = self.store.find_step(&self.keys);
        let made = made.or_else(|| self.imported.find(&self.keys))?;
        let Made { layer, created, .. } = made.clone();
        let layer = match layer {
            // The layer may just have been garbage collected.
            Some(layer) => Some(Layer::known(&self.store, &layer)?),
            None => None,
        };
        let told = Told { keys: self.keys.clone(), made };
        self.told.lock().unwrap_or_else(PoisonError::into_inner).push(told);
        Some(Done { layer, created, is_cached: true, is_kept: true })
    }

    /// Builds the layer for COPY or ADD. Archives are keyed by their contents after extraction to a
    /// private directory.
    pub(in crate::build) fn put(self, put: &Put) -> Result<(Done, Self), CopyError> {
        let planned = put.plan(&self.store, &self.stop)?;
        self.lay(planned.plan, planned.held)
    }

    /// Builds a layer that creates the directory `path`, owned by the image's user `user`.
    pub(in crate::build) fn folder(
        self,
        image: &Files,
        path: &Path,
        user: &str,
        now: i64,
    ) -> Result<(Done, Self), CopyError> {
        let tree = image.tree(&self.store)?;
        let place = tree.root().and_then(|root| root.resolve(path, &tree, true));
        let owner = match place.is_ok_and(|place| place.dir.is_some()) {
            // The directory exists, so the user does not have to exist yet.
            true => (0, 0),
            false => chown::find(user, &tree).map_err(CopyError::at(path))?,
        };
        let mut plan = Plan::new(Some(tree), self.stop.clone(), now)?;
        plan.make_folder(path, owner)?;
        self.lay(plan, Vec::new())
    }

    fn add_key(&mut self, key: &serde_json::Value) -> Digest {
        let key = json!({"key": key, "epoch": self.epoch}).to_string();
        let key = Digest::of(key.as_bytes());
        self.keys.push(key.clone());
        key
    }

    fn lay(mut self, plan: Plan, held: Vec<Opened>) -> Result<(Done, Self), CopyError> {
        if !plan.is_needed() {
            return Ok((self.made(None), self));
        }
        let key = self.add_key(&json!({"files": plan.key(&self.shared.hashes)?}));
        let twin = self.twins.of(key, self.is_fresh, &self.shared.inflight_steps);
        let mut first = wait(&twin, &self.stop).map_err(|_| CopyError::Stopped)?;
        if let Some(done) = first.clone() {
            return Ok((Done { is_cached: true, ..done }, self));
        }
        if let Some(done) = self.find() {
            return Ok((done, self));
        }
        let staging = self.store.content.staging()?;
        let root = staging.path().join("fs");
        let layer = self.store.last_layer(&self.about).and_then(|path| Folder::at(&path).ok());
        let older = Older { layer, hashes: &self.shared.hashes, room: MOST_SHARED };
        plan.write(&root, self.epoch, Some(&older))?;
        drop(held);
        let (name, lease) = self.store.take_layer(&root)?;
        let done =
            self.made(Some(Layer::made(&self.store, name, lease, Arc::clone(&self.hashing))));
        *first = Some(done.clone());
        Ok((done, self))
    }

    fn made(&self, layer: Option<Arc<Layer>>) -> Done {
        Done { layer, created: self.created, is_cached: false, is_kept: false }
    }
}
