//! Reads a cgroup's count of OOM kills, and waits for the kernel's notifications about it.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;

use rustix::event::{EventfdFlags, eventfd};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::usage::{NO_LIMIT, fields, number};
use super::{CgroupMode, Group};
use crate::sys;

/// How far the peak of a v1 cgroup can stay below a limit that has refused an allocation, in bytes.
const PEAK_TOLERANCE: u64 = 1 << 20;

/// The OOM kills of a container since it started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct OomCounter {
    /// The number of killed processes, also by the host's OOM killer.
    pub kills: u64,
    /// The memory limit in bytes, or 0 if unlimited.
    pub memory_limit: u64,
    /// Whether the container has ever reached its limit.
    pub has_reached_limit: bool,
}

/// Notifications that a container's [`OomCounter`] may change.
///
/// cgroup v1 notifies just before a kill, and not about the host's OOM killer. cgroup v2 also
/// notifies whenever it reclaims memory at the limit.
#[derive(Debug)]
pub struct OomEvents {
    source: AsyncFd<OwnedFd>,
    interest: Interest,
}

impl OomEvents {
    /// Waits for a notification that has arrived since the previous call. Cancel safe.
    pub async fn next(&self) {
        match self.source.ready(self.interest).await {
            // Readiness is edge-triggered, so the descriptor need not be read.
            Ok(mut ready) => ready.clear_ready(),
            // The async runtime is shutting down.
            Err(_) => std::future::pending().await,
        }
    }
}

impl Group {
    /// Returns the cgroup's OOM kills. The counter of a missing cgroup is zero.
    pub(crate) fn oom_counter(&self) -> OomCounter {
        let file = self.oom_file().unwrap_or_default();
        file.parent().map(|path| read(path, self.mode)).unwrap_or_default()
    }

    /// Subscribes to the cgroup's notifications (the kernel's cgroup-v2.rst, "memory.events", and
    /// cgroup-v1/memory.rst, "OOM Control").
    pub(crate) fn oom_events(&self) -> io::Result<OomEvents> {
        let path = self.oom_file().ok_or(io::ErrorKind::NotFound)?;
        let file = File::open(&path)?;
        let (source, interest) = if self.mode == CgroupMode::V2 {
            (OwnedFd::from(file), Interest::PRIORITY)
        } else {
            let events = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
            let request = format!("{} {}", events.as_raw_fd(), file.as_raw_fd());
            fs::write(path.with_file_name("cgroup.event_control"), request)?;
            (events, Interest::READABLE)
        };
        Ok(OomEvents { source: sys::register_async(source, interest)?, interest })
    }
}

fn read(path: &Path, mode: CgroupMode) -> OomCounter {
    let (kills, limit, is_at_limit) = if mode == CgroupMode::V2 {
        let [kills, failures] = fields(path, "memory.events", ["oom_kill", "oom"]);
        (kills, number(path, "memory.max"), failures > 0)
    } else {
        let [kills] = fields(path, "memory.oom_control", ["oom_kill"]);
        let limit = number(path, "memory.limit_in_bytes");
        let peak = number(path, "memory.max_usage_in_bytes");
        (kills, limit, peak >= limit.saturating_sub(PEAK_TOLERANCE))
    };

    let memory_limit = if limit < NO_LIMIT { limit } else { 0 };
    OomCounter { kills, memory_limit, has_reached_limit: memory_limit > 0 && is_at_limit }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kill_by_the_host_has_not_reached_the_limit() {
        use CgroupMode::{V1, V2};
        // The third column is the peak on v1, and the number of failures at the limit on v2.
        for (mode, limit, evidence, memory_limit, has_reached_limit) in [
            (V1, "33554432", 33_550_336, 32 << 20, true),
            (V1, "33554432", 9_000_000, 32 << 20, false),
            (V1, "9223372036854771712", 9_000_000, 0, false),
            (V2, "33554432", 2, 32 << 20, true),
            (V2, "33554432", 0, 32 << 20, false),
            (V2, "max", 0, 0, false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            for (file, text) in [
                ("memory.oom_control", "oom_kill_disable 0\nunder_oom 0\noom_kill 3".to_owned()),
                ("memory.limit_in_bytes", limit.to_owned()),
                ("memory.max_usage_in_bytes", evidence.to_string()),
                ("memory.events", format!("max 9\noom {evidence}\noom_kill 3\noom_group_kill 0")),
                ("memory.max", limit.to_owned()),
            ] {
                fs::write(dir.path().join(file), text).unwrap();
            }

            let expected = OomCounter { kills: 3, memory_limit, has_reached_limit };
            assert_eq!(read(dir.path(), mode), expected, "{mode} {limit} {evidence}");
        }
    }
}
