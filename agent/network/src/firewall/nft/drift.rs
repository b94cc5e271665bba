//! Detects external changes to the engine's nftables tables.

use std::time::{Duration, Instant};

use super::{generation, list};
use crate::kernel::netlink::NetfilterConnection;
use crate::model::firewall::Family;

/// Ratio of the pause after listing the tables to the listing's duration, which can be seconds.
const PAUSE_FACTOR: u32 = 20;

/// Baseline of the applied rules, for drift detection.
#[derive(Debug, Default)]
pub(super) struct DriftDetector {
    connection: NetfilterConnection,
    /// Ruleset generation at which the tables were last known to be intact.
    generation: Option<u32>,
    /// Listing of the intact tables, or `None` if not captured yet.
    listing: Option<String>,
    /// Earliest time to capture a new baseline.
    next_capture: Option<Instant>,
}

impl DriftDetector {
    /// Resets the baseline after the engine has changed the rules.
    pub(super) fn reset(&mut self) {
        self.generation = self.current_generation();
        self.listing = None;
    }

    /// Resets the baseline after one transaction since generation `before`. If the generation
    /// advanced by more than one, another process intervened and the current rules are not trusted.
    pub(super) fn reset_since(&mut self, before: Option<u32>) {
        self.reset();
        let expected = before.map(|before| before.wrapping_add(1));
        self.generation = self.generation.filter(|now| Some(*now) == expected);
    }

    /// Returns the host's current ruleset generation.
    pub(super) fn current_generation(&mut self) -> Option<u32> {
        self.connection.with_socket(generation).ok()
    }

    /// Returns whether the tables may have been modified externally. Costs only one netlink request
    /// if no rules on the host have changed.
    pub(super) async fn has_drifted(&mut self, table: &str, families: &[Family]) -> bool {
        let Some(now) = self.current_generation() else { return false };
        let untouched = self.generation == Some(now);
        let begin = Instant::now();
        let is_paused = self.next_capture.is_some_and(|until| begin < until);
        // Until a baseline is captured, any external change causes the tables to be replaced.
        if untouched && (self.listing.is_some() || is_paused) {
            return false;
        }
        let mut listing = Some(String::new());
        for family in families {
            let one = list(*family, table).await;
            listing = listing.zip(one).map(|(all, one)| all + &one);
        }
        self.next_capture =
            Some(begin + begin.elapsed().min(Duration::from_secs(10)) * PAUSE_FACTOR);
        // The listing is valid only if the generation did not change while it was read.
        let is_current = self.current_generation() == Some(now);
        if listing.is_some() && is_current && (untouched || listing == self.listing) {
            self.generation = Some(now);
            self.listing = listing;
            return false;
        }
        // A table that cannot be listed is never intact, whatever else changed meanwhile.
        is_current || listing.is_none()
    }
}
