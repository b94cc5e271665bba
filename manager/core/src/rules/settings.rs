//! Cluster-wide settings, with their defaults and valid ranges.

use std::time::Duration;

use shoal_proto::api::time::{proto_duration, std_duration};
use shoal_proto::v1::ClusterSpec;

use crate::store::Store;

/// Default heartbeat timeout after which a node is marked down.
pub const NODE_DOWN_AFTER: Duration = Duration::from_secs(3);
/// Default validity period of node certificates.
pub const CERTIFICATE_VALIDITY: Duration = Duration::from_secs(90 * 86_400);
/// Default time for which a node keeps running fenced tasks after losing contact with the managers.
pub const FENCING_LEASE: Duration = Duration::from_secs(10);

/// Default minimum interval between rebalancing moves.
pub const REBALANCE_INTERVAL: Duration = Duration::from_secs(10);

const DAY: Duration = Duration::from_secs(86_400);

/// Minimum heartbeat timeout: two heartbeat periods.
const MIN_DOWN_AFTER: Duration = Duration::from_secs(2);
const MIN_VALIDITY: Duration = Duration::from_secs(3600);
const MIN_LEASE: Duration = Duration::from_secs(3);
const MIN_INTERVAL: Duration = Duration::from_secs(1);

/// The effective cluster settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settings {
    /// Heartbeat timeout after which a node is marked down.
    pub node_down_after: Duration,
    /// Validity period of node certificates.
    pub certificate_validity: Duration,
    /// How long a node keeps running fenced tasks after losing contact with the managers.
    pub fencing_lease: Duration,
    /// Whether a stopped manager needs the unlock key to start.
    pub autolock: bool,
    /// Whether tasks are moved to nodes that join or recover.
    pub rebalance: bool,
    /// Minimum interval between rebalancing moves.
    pub rebalance_interval: Duration,
    /// Whether containers and builds are denied access to cloud metadata services.
    pub block_cloud_metadata: bool,
}

/// Error returned when a setting is out of range.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid {name} {value:?}: must be between {min:?} and {max:?}")]
pub struct SettingError {
    /// Name of the setting.
    pub name: &'static str,
    /// The requested value.
    pub value: Duration,
    /// The lower bound.
    pub min: Duration,
    /// The upper bound.
    pub max: Duration,
}

impl Settings {
    /// Reads the settings from the store, applying defaults.
    #[must_use]
    pub fn from_store(store: &Store) -> Self {
        let spec = store.cluster().and_then(|cluster| cluster.state.spec);
        let spec = spec.unwrap_or_default();
        let or = |set: &Option<shoal_proto::ProtoDuration>, default| {
            set.as_ref().map_or(default, std_duration)
        };
        Self {
            node_down_after: or(&spec.node_down_after, NODE_DOWN_AFTER),
            certificate_validity: or(&spec.certificate_validity, CERTIFICATE_VALIDITY),
            fencing_lease: or(&spec.fencing_lease, FENCING_LEASE),
            autolock: spec.autolock,
            rebalance: spec.rebalance,
            rebalance_interval: or(&spec.rebalance_interval, REBALANCE_INTERVAL),
            block_cloud_metadata: spec.block_cloud_metadata,
        }
    }

    /// Returns the settings as a spec with every field set.
    #[must_use]
    pub fn spec(&self) -> ClusterSpec {
        ClusterSpec {
            node_down_after: Some(proto_duration(self.node_down_after)),
            certificate_validity: Some(proto_duration(self.certificate_validity)),
            fencing_lease: Some(proto_duration(self.fencing_lease)),
            autolock: self.autolock,
            rebalance: self.rebalance,
            rebalance_interval: Some(proto_duration(self.rebalance_interval)),
            block_cloud_metadata: self.block_cloud_metadata,
        }
    }

    /// Validates the settings.
    ///
    /// # Errors
    ///
    /// Returns an error for the first duration that is out of range.
    pub fn check(&self) -> Result<(), SettingError> {
        let bounds = [
            ("node-down-after", self.node_down_after, MIN_DOWN_AFTER, DAY),
            ("cert-expiry", self.certificate_validity, MIN_VALIDITY, DAY * 3660),
            ("fencing-lease", self.fencing_lease, MIN_LEASE, DAY),
            ("rebalance-interval", self.rebalance_interval, MIN_INTERVAL, DAY),
        ];
        match bounds.into_iter().find(|(_, value, min, max)| value < min || value > max) {
            Some((name, value, min, max)) => Err(SettingError { name, value, min, max }),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_out_of_range_settings() {
        let fine = Settings::from_store(&Store::default());
        assert_eq!(fine.check(), Ok(()));
        let short = Settings { node_down_after: Duration::from_secs(1), ..fine };
        let expected = "invalid node-down-after 1s: must be between 2s and 86400s";
        assert_eq!(short.check().unwrap_err().to_string(), expected);
        let long = Settings { fencing_lease: Duration::MAX, ..fine };
        assert_eq!(long.check().unwrap_err().name, "fencing-lease");
    }
}
