//! Remembers which version last served a request. A request that one version has served and another
//! fails is evidence that no client can produce by requesting a URL that has always failed.

/// Number of remembered requests. The table takes 32 KiB.
const SLOTS: u64 = 4096;

/// A table in which each request has one slot, and displaces the request that was there.
#[derive(Debug, Default)]
pub(super) struct ServedRequests {
    /// Empty until a request has been served.
    slots: Vec<Entry>,
}

/// The default is an empty slot, because spec versions start at 1.
#[derive(Debug, Clone, Copy, Default)]
struct Entry {
    /// Bits of the request's hash that the slot does not imply.
    fingerprint: u32,
    spec_version: u32,
}

impl ServedRequests {
    pub(super) fn record_success(&mut self, request: u64, spec_version: u64) {
        if self.slots.is_empty() {
            self.slots = vec![Entry::default(); SLOTS as usize];
        }
        let (slot, fingerprint) = locate(request);
        self.slots[slot] = Entry { fingerprint, spec_version: spec_version as u32 };
    }

    /// Notes a failed request, and returns whether another version has served it.
    pub(super) fn record_failure(&mut self, request: u64, spec_version: u64) -> bool {
        let (slot, fingerprint) = locate(request);
        let Some(entry) = self.slots.get_mut(slot) else { return false };
        if entry.spec_version == 0 || entry.fingerprint != fingerprint {
            return false;
        }

        // A request that has stopped working on its own version says nothing about the next.
        if entry.spec_version == spec_version as u32 {
            *entry = Entry::default();
            return false;
        }
        true
    }
}

/// Splits a request's hash into its slot and its fingerprint.
fn locate(request: u64) -> (usize, u32) {
    ((request % SLOTS) as usize, (request / SLOTS) as u32)
}
