//! The options that limit what a node keeps of the logs of a service's removed tasks.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::units::duration;

pub(super) const TIME: &str = "retention-time";
pub(super) const SIZE: &str = "retention-size";

/// The limits for one service on one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// How long a log is kept after its task is removed.
    pub time: Duration,
    /// Maximum total size of those logs in bytes.
    pub size: u64,
}

impl Retention {
    const DEFAULT: Self = Self { time: Duration::from_secs(7 * 24 * 3600), size: 200 << 20 };

    /// Reads the limits from validated log options.
    #[must_use]
    pub fn from_options(options: &BTreeMap<String, String>) -> Self {
        let time = options.get(TIME).and_then(|text| duration::parse(text).ok());
        let size = options.get(SIZE).and_then(|text| super::max_size(text).ok());
        Self { time: time.unwrap_or(Self::DEFAULT.time), size: size.unwrap_or(Self::DEFAULT.size) }
    }

    /// Returns whether the log option `name` sets one of the limits.
    #[must_use]
    pub fn is_option(name: &str) -> bool {
        matches!(name, TIME | SIZE)
    }
}
