//! Layers of pulls that were cancelled, cut off or killed. They are whole and checked, and who pulls again goes on with
//! them: so they stay for a while though nothing needs them, and are the first to go when the disk fills.
//!
//! A file beside a layer says so, with the host's boot in which it was written: after a power cut the disk may lack what
//! the layer's files held.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use super::Inner;
use super::content::{Content, Layer};
use crate::oci::digest::Digest;

const KEPT: Duration = Duration::from_secs(3600);
/// Bytes of all of them: the oldest go first.
const MOST: u64 = 20 << 30;
const MARK: &str = "pulled";

impl Content {
    /// A layer has come whole, for an image that may never be.
    pub(crate) fn wait_for_image(&self, diff_id: &Digest) {
        let mut state = self.state();
        let Some(layer) = state.layers.get_mut(diff_id) else { return };
        if let Err(error) = fs::write(self.layout().layer(layer.number).join(MARK), boot()) {
            tracing::debug!(%error, "a layer would not outlive the agent without its image");
        }
        layer.waits = Some(Instant::now() + KEPT);
    }

    /// These wait no more: an image has them, or they are in the way.
    pub(crate) fn wait_no_more(&self, layers: &[Digest]) {
        let mut state = self.state();
        for diff_id in layers {
            let Some(layer) = state.layers.get_mut(diff_id) else { continue };
            // Else an agent that starts anew would take it for one that waits.
            if layer.waits.take().is_some()
                && let Err(error) = fs::remove_file(self.layout().layer(layer.number).join(MARK))
            {
                tracing::debug!(%error, "a layer may stay longer than its image");
            }
        }
    }

    /// Those that wait.
    pub(crate) fn waiting(&self) -> Vec<Digest> {
        let state = self.state();
        let waiting = state.layers.iter().filter(|(_, layer)| layer.waits.is_some());
        waiting.map(|(diff_id, _)| diff_id.clone()).collect()
    }

    /// Whether one has waited long enough.
    pub(crate) fn is_overdue(&self) -> bool {
        let now = Instant::now();
        self.state().layers.values().any(|layer| layer.waits.is_some_and(|until| until <= now))
    }
}

impl Inner {
    /// Removes all that wait. Returns the bytes that the disk gets back.
    pub(crate) fn drop_waiting(&self) -> u64 {
        let before = self.content.collected();
        self.content.wait_no_more(&self.content.waiting());
        self.collect();
        self.content.collected() - before
    }
}

/// Until when a layer waits that an earlier run has left in that folder.
pub(super) fn left_over(layer: &Path) -> Option<Instant> {
    let mark = layer.join(MARK);
    let is_whole = fs::read_to_string(&mark).ok()? == boot();
    let age = fs::metadata(&mark).ok()?.modified().ok()?.elapsed().ok()?;
    let left = KEPT.checked_sub(age)?;
    is_whole.then(|| Instant::now() + left)
}

/// Those that nothing needs and that stay all the same: the newest, as many as may.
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

/// Tells the host's boots apart; a line.
pub(crate) fn boot() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default()
}
