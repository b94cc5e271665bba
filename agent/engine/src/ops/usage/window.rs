//! The time series that a history request selects. A node adds its services to a window, and a
//! manager adds the nodes.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};

use shoal_proto::Timestamp;
use shoal_proto::api::time::proto_duration;
use shoal_proto::v1::{GetUsageHistoryRequest, GetUsageHistoryResponse, ResourceUsage, UsagePoint};

use super::history::{COARSE, FINE, Resolution};
use super::{add_usage, unix_seconds};
use crate::ops::OpError;

/// Seconds after the start of an interval by which all nodes have a sample for it. A sum over only
/// some nodes would appear as a drop at the end of a chart.
const SETTLE_SECONDS: i64 = FINE.step + 2;

/// Sums of usage for each interval of a period.
pub struct Window {
    pub(super) resolution: Resolution,
    starts: RangeInclusive<i64>,
    sums: BTreeMap<i64, ResourceUsage>,
}

impl Window {
    /// Creates an empty window that ends at `now`.
    ///
    /// # Errors
    /// Fails if the requested range is not positive or exceeds the history.
    pub fn new(request: &GetUsageHistoryRequest, now: SystemTime) -> Result<Self, OpError> {
        let range = request.range.map_or(FINE.retention, |range| range.seconds);
        if !(1..=COARSE.retention).contains(&range) {
            return Err(OpError::Invalid(format!(
                "invalid range of {range} seconds: it must be between 1 second and 24 hours"
            )));
        }
        let resolution = if range <= FINE.retention { FINE } else { COARSE };
        let end = unix_seconds(now) - SETTLE_SECONDS;
        Ok(Self { resolution, starts: end - range + 1..=end, sums: BTreeMap::new() })
    }

    /// Adds `usage` to the interval that begins at Unix time `start`, if the window has it.
    pub fn add(&mut self, start: i64, usage: ResourceUsage) {
        if self.starts.contains(&start) && start % self.resolution.step == 0 {
            add_usage(self.sums.entry(start).or_default(), usage);
        }
    }

    /// Returns the sums as a time series.
    pub fn into_response(self) -> GetUsageHistoryResponse {
        let point = |(seconds, usage)| UsagePoint {
            time: Some(Timestamp { seconds, nanos: 0 }),
            usage: Some(usage),
            ..UsagePoint::default()
        };
        GetUsageHistoryResponse {
            step: Some(proto_duration(Duration::from_secs(self.resolution.step.unsigned_abs()))),
            points: self.sums.into_iter().map(point).collect(),
            ..GetUsageHistoryResponse::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_is_bounded_whatever_is_added() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(10_000);
        let mut window = Window::new(&GetUsageHistoryRequest::default(), now).unwrap();
        for start in (0..20_000).chain([i64::MIN, i64::MAX]) {
            window.add(start, ResourceUsage::default());
        }
        assert_eq!(window.into_response().points.len(), 240);
    }
}
