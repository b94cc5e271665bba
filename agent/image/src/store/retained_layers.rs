//! Retains the verified layers of cancelled or failed pulls for a while, so that a retry can reuse
//! them. They are evicted first when the disk fills up.
//!
//! A marker file next to each layer records the boot ID, because the layer's data may not survive a
//! power failure.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use super::Inner;
use super::content::{Content, Layer};
use crate::oci::digest::Digest;

const KEPT: Duration = Duration::from_secs(3600);
/// Maximum total size of retained layers in bytes. The oldest are removed first.
const MOST: u64 = 20 << 30;
const MARK: &str = "pulled";

impl Content {
    /// Retains a downloaded layer in case its pull does not complete.
    pub(crate) fn wait_for_image(&self, diff_id: &Digest) {
        let mut state = self.state();
        let Some(layer) = state.layers.get_mut(diff_id) else { return };
        if let Err(error) = fs::write(self.layout().layer(layer.number).join(MARK), boot()) {
            tracing::debug!(%error, "cannot write the layer's retention marker");
        }
        layer.waits = Some(Instant::now() + KEPT);
    }

    /// Stops retaining `layers`, because an image now refers to them or their space is needed.
    pub(crate) fn wait_no_more(&self, layers: &[Digest]) {
        let mut state = self.state();
        for diff_id in layers {
            let Some(layer) = state.layers.get_mut(diff_id) else { continue };
            // Remove the marker so that a restarted agent does not retain the layer again.
            if layer.waits.take().is_some()
                && let Err(error) = fs::remove_file(self.layout().layer(layer.number).join(MARK))
            {
                tracing::debug!(%error, "cannot remove the layer's retention marker");
            }
        }
    }

    /// Returns the retained layers.
    pub(crate) fn waiting(&self) -> Vec<Digest> {
        let state = self.state();
        let waiting = state.layers.iter().filter(|(_, layer)| layer.waits.is_some());
        waiting.map(|(diff_id, _)| diff_id.clone()).collect()
    }

    /// Returns whether any layer's retention period has expired.
    pub(crate) fn is_overdue(&self) -> bool {
        let now = Instant::now();
        self.state().layers.values().any(|layer| layer.waits.is_some_and(|until| until <= now))
    }
}

impl Inner {
    /// Removes all retained layers and returns the bytes freed.
    pub(crate) fn drop_waiting(&self) -> u64 {
        let before = self.content.collected();
        self.content.wait_no_more(&self.content.waiting());
        self.collect();
        self.content.collected() - before
    }
}

/// Returns the retention deadline of a layer that a previous run left in the directory `layer`.
pub(super) fn left_over(layer: &Path) -> Option<Instant> {
    let mark = layer.join(MARK);
    let is_whole = fs::read_to_string(&mark).ok()? == boot();
    let age = fs::metadata(&mark).ok()?.modified().ok()?.elapsed().ok()?;
    let left = KEPT.checked_sub(age)?;
    is_whole.then(|| Instant::now() + left)
}

/// Returns the unreferenced layers to keep: the newest that fit within the size limit.
pub(super) fn spared(
    layers: &mut BTreeMap<Digest, Layer>,
    blobs: &BTreeSet<Digest>,
    needed: &BTreeSet<&Digest>,
) -> BTreeSet<Digest> {
    let now = Instant::now();
    let mut waiting = Vec::new();
    for (diff_id, layer) in layers {
        layer.waits = layer.waits.filter(|until| *until > now);
        if let Some(until) = layer.waits.filter(|_| !needed.contains(diff_id)) {
            waiting.push((until, diff_id.clone(), layer.room(blobs)));
        }
    }
    waiting.sort_by_key(|(until, ..)| Reverse(*until));
    let mut taken = 0;
    let fits = |(_, _, room): &(Instant, Digest, u64)| {
        taken += *room;
        taken <= MOST
    };
    waiting.into_iter().take_while(fits).map(|(_, diff_id, _)| diff_id).collect()
}

/// Returns the host's boot ID, including its trailing newline.
pub(crate) fn boot() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default()
}
