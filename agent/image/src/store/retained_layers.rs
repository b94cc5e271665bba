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

const RETENTION_PERIOD: Duration = Duration::from_secs(3600);
/// Maximum total size of retained layers in bytes. The oldest are removed first.
const MAX_RETAINED_BYTES: u64 = 20 << 30;
const MARKER_FILE: &str = "pulled";

impl Content {
    /// Retains a downloaded layer in case its pull does not complete.
    pub(crate) fn retain_layer(&self, diff_id: &Digest) {
        let mut state = self.state();
        let Some(layer) = state.layers.get_mut(diff_id) else { return };
        if let Err(error) =
            fs::write(self.layout().layer(layer.number).join(MARKER_FILE), boot_id())
        {
            tracing::debug!(%error, "cannot write the layer's retention marker");
        }
        layer.retain_until = Some(Instant::now() + RETENTION_PERIOD);
    }

    /// Stops retaining `layers`, because an image now refers to them or their space is needed.
    pub(crate) fn release_retained(&self, layers: &[Digest]) {
        let mut state = self.state();
        for diff_id in layers {
            let Some(layer) = state.layers.get_mut(diff_id) else { continue };
            // Remove the marker so that a restarted agent does not retain the layer again.
            if layer.retain_until.take().is_some()
                && let Err(error) =
                    fs::remove_file(self.layout().layer(layer.number).join(MARKER_FILE))
            {
                tracing::debug!(%error, "cannot remove the layer's retention marker");
            }
        }
    }

    /// Returns the retained layers.
    pub(crate) fn retained_layers(&self) -> Vec<Digest> {
        let state = self.state();
        let retained = state.layers.iter().filter(|(_, layer)| layer.retain_until.is_some());
        retained.map(|(diff_id, _)| diff_id.clone()).collect()
    }

    /// Returns whether any layer's retention period has expired.
    pub(crate) fn has_expired_layers(&self) -> bool {
        let now = Instant::now();
        self.state()
            .layers
            .values()
            .any(|layer| layer.retain_until.is_some_and(|until| until <= now))
    }
}

impl Inner {
    /// Removes all retained layers and returns the bytes freed.
    pub(crate) fn evict_retained(&self) -> u64 {
        let before = self.content.collected();
        self.content.release_retained(&self.content.retained_layers());
        self.collect_garbage();
        self.content.collected() - before
    }
}

/// Returns the retention deadline of a layer that a previous run left in the directory `layer`.
pub(super) fn load_deadline(layer: &Path) -> Option<Instant> {
    let mark = layer.join(MARKER_FILE);
    let is_same_boot = fs::read_to_string(&mark).ok()? == boot_id();
    let age = fs::metadata(&mark).ok()?.modified().ok()?.elapsed().ok()?;
    let left = RETENTION_PERIOD.checked_sub(age)?;
    is_same_boot.then(|| Instant::now() + left)
}

/// Returns the unreferenced layers to keep: the newest that fit within the size limit.
pub(super) fn select_retained(
    layers: &mut BTreeMap<Digest, Layer>,
    blobs: &BTreeSet<Digest>,
    needed: &BTreeSet<&Digest>,
) -> BTreeSet<Digest> {
    let now = Instant::now();
    let mut retained = Vec::new();
    for (diff_id, layer) in layers {
        layer.retain_until = layer.retain_until.filter(|until| *until > now);
        if let Some(until) = layer.retain_until
            && !needed.contains(diff_id)
        {
            retained.push((until, diff_id.clone(), layer.disk_usage(blobs)));
        }
    }

    retained.sort_by_key(|(until, ..)| Reverse(*until));
    let mut total = 0;
    let fits = |(_, _, size): &(Instant, Digest, u64)| {
        total += *size;
        total <= MAX_RETAINED_BYTES
    };
    retained.into_iter().take_while(fits).map(|(_, diff_id, _)| diff_id).collect()
}

/// Returns the host's boot ID, including its trailing newline.
pub(crate) fn boot_id() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default()
}
