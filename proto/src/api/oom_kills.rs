//! The age, growth and wording of a container's OOM kills.

use std::fmt;
use std::time::{Duration, SystemTime};

use super::time::{abs_diff, system_time};
use crate::units::bytesize::ByteSize;
use crate::v1::OomKills;

impl OomKills {
    /// How long a kill keeps its alert active.
    pub const ALERT_PERIOD: Duration = Duration::from_secs(600);
    /// Maximum number of standalone containers whose kills a node reports.
    pub const MAX_REPORTED_CONTAINERS: usize = 10;

    /// Returns the time of the last kill.
    #[must_use]
    pub fn last_time(&self) -> SystemTime {
        system_time(&self.last_at.unwrap_or_default())
    }

    /// Returns whether the last kill is within [`Self::ALERT_PERIOD`] of `now`.
    #[must_use]
    pub fn is_recent(&self, now: SystemTime) -> bool {
        abs_diff(now, self.last_time()) < Self::ALERT_PERIOD
    }

    /// Returns how many kills are new since `known`. A lower count belongs to a later start.
    #[must_use]
    pub fn added_since(&self, known: Option<Self>) -> u32 {
        self.count.checked_sub(known.map_or(0, |known| known.count)).unwrap_or(self.count)
    }

    /// Describes what caused the kills, as in `memory limit 32MiB`.
    #[must_use]
    pub fn describe_cause(&self) -> String {
        match (self.reached_limit, self.memory_limit_bytes) {
            (true, limit) => format!("memory limit {}", ByteSize(limit)),
            (false, 0) => "node out of memory, no limit".to_owned(),
            (false, limit) => format!("node out of memory, limit {} not reached", ByteSize(limit)),
        }
    }

    /// Returns the attributes of the `oom` event for `added` new kills.
    #[must_use]
    pub fn event_attributes(&self, added: u32) -> Vec<(&'static str, String)> {
        let cause = if self.reached_limit { "limit" } else { "node" };
        let mut attributes = vec![("kills", added.to_string()), ("cause", cause.to_owned())];
        if self.memory_limit_bytes > 0 {
            attributes.push(("memoryLimit", ByteSize(self.memory_limit_bytes).to_string()));
        }
        attributes
    }
}

impl fmt::Display for OomKills {
    /// Formats the kills as in `3 OOM kills (memory limit 32MiB)`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let noun = if self.count == 1 { "kill" } else { "kills" };
        write!(f, "{} OOM {noun} ({})", self.count, self.describe_cause())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_limit_that_was_reached_is_blamed() {
        for (count, memory_limit_bytes, reached_limit, expected) in [
            (3, 32 << 20, true, "3 OOM kills (memory limit 32MiB)"),
            (1, 0, false, "1 OOM kill (node out of memory, no limit)"),
            (1, 1 << 30, false, "1 OOM kill (node out of memory, limit 1GiB not reached)"),
        ] {
            let kills =
                OomKills { count, memory_limit_bytes, reached_limit, ..OomKills::default() };
            assert_eq!(kills.to_string(), expected);
        }
    }

    #[test]
    fn known_kills_are_not_added_again() {
        let kills = |count| OomKills { count, ..OomKills::default() };
        for (known, count, added) in
            [(None, 2, 2), (Some(2), 2, 0), (Some(2), 5, 3), (Some(5), 1, 1)]
        {
            assert_eq!(kills(count).added_since(known.map(kills)), added, "{known:?} {count}");
        }
    }
}
