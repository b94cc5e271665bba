//! Notices that a copy's disk has stopped completing requests. Reads only sysfs and `/proc/drbd`.

use std::path::{Path, PathBuf};
use std::time::Instant;

use shoal_proto::volume::mirror::STALL_TIMEOUT;

use super::loop_device::{self, Requests};
use super::status;

/// Watches the loop devices of one copy.
pub struct StallDetector {
    dir: PathBuf,
    devices: Vec<String>,
    progress: Progress,
}

impl StallDetector {
    /// Returns the detector for the copy in `dir`, which must exist. Only this call uses the disk.
    #[must_use]
    pub fn new(dir: &Path) -> Self {
        let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
        Self { dir, devices: Vec::new(), progress: Progress::default() }
    }

    /// Returns whether the disk has had pending requests for [`STALL_TIMEOUT`], and has completed
    /// none. Call this every few seconds.
    pub fn is_stalled(&mut self) -> bool {
        let is_own = |device: &String| loop_device::is_in_dir(device, &self.dir);
        if self.devices.len() < loop_device::PER_COPY || !self.devices.iter().all(is_own) {
            self.devices = loop_device::find_canonical(&self.dir).unwrap_or_default();
        }

        let Requests { in_flight, completed } = loop_device::requests(&self.devices);
        let is_pending = in_flight > 0 || self.is_drbd_waiting();
        self.progress.update(completed, is_pending, Instant::now())
    }

    /// Returns whether DRBD waits for the disk. Older kernels do not count a flush as in flight.
    fn is_drbd_waiting(&self) -> bool {
        let minor = self.devices.iter().find_map(|device| loop_device::drbd_minor(device));
        let activity = minor.and_then(|minor| status::activity(minor).ok());
        activity.is_some_and(|activity| activity.waits_only_for_disk())
    }
}

#[derive(Default)]
struct Progress {
    completed: u64,
    /// Since when requests have been pending without a completion.
    waiting_since: Option<Instant>,
    is_stalled: bool,
}

impl Progress {
    /// Takes a sample, and returns whether the disk is stalled. Only a completion ends a stall.
    fn update(&mut self, completed: u64, is_pending: bool, now: Instant) -> bool {
        if completed != self.completed {
            *self = Self { completed, ..Self::default() };
        }

        self.waiting_since = is_pending.then(|| self.waiting_since.unwrap_or(now));
        self.is_stalled |= self.waiting_since.is_some_and(|since| now >= since + STALL_TIMEOUT);
        self.is_stalled
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn disk_is_stalled_only_while_pending_requests_make_no_progress() {
        // One sample every 15 s: the number of completed requests, and whether any are pending.
        for (name, samples, expected) in [
            ("idle", &[(1, false), (1, false), (1, false), (1, false)][..], false),
            ("slow", &[(1, true), (1, true), (2, true), (2, true), (3, true)], false),
            ("busy after a pause", &[(1, false), (1, false), (1, true), (1, true)], false),
            ("waiting with a gap", &[(1, true), (1, false), (1, true), (1, true)], false),
            ("stalled", &[(1, true), (1, true), (1, true)], true),
            ("stalled, then suspended", &[(1, true), (1, true), (1, true), (1, false)], true),
            ("recovered", &[(1, true), (1, true), (1, true), (2, true)], false),
            ("removed", &[(1, true), (1, true), (1, true), (0, false)], false),
        ] {
            let (mut progress, mut now) = (Progress::default(), Instant::now());
            let mut is_stalled = false;
            for &(completed, is_pending) in samples {
                is_stalled = progress.update(completed, is_pending, now);
                now += Duration::from_secs(15);
            }
            assert_eq!(is_stalled, expected, "{name}");
        }
    }
}
