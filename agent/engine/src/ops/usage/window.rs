//! The time series that a history request selects. A node adds its services to a window, and a
//! manager adds the nodes.

use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};

use shoal_ingress::proxy::LATENCY_BUCKETS;
use shoal_lock::Mutex;
use shoal_proto::Timestamp;
use shoal_proto::api::time::proto_duration;
use shoal_proto::v1::{GetUsageHistoryRequest, GetUsageHistoryResponse, UsagePoint};

use super::archive::Archive;
use super::history::{History, Points};
use super::rates::add_point;
use super::resolution::{COARSE, FINE, HOURLY, Resolution, empty_point};
use super::unix_seconds;
use crate::ops::OpError;

/// Seconds after the start of an interval by which all nodes have a sample for it. A sum over only
/// some nodes would appear as a drop at the end of a chart.
const SETTLE_SECONDS: i64 = FINE.step + 2;

/// Sums of the measurements for each interval of a period.
pub struct Window {
    resolution: Resolution,
    starts: RangeInclusive<i64>,
    sums: Points,
}

impl Window {
    /// Creates an empty window that ends at `now`.
    ///
    /// # Errors
    /// Fails if the requested range is not positive or exceeds the history.
    pub fn new(request: &GetUsageHistoryRequest, now: SystemTime) -> Result<Self, OpError> {
        let range = request.range.map_or(FINE.retention, |range| range.seconds);
        let covers = |resolution: &Resolution| (1..=resolution.retention).contains(&range);
        let Some(resolution) = [FINE, COARSE, HOURLY].into_iter().find(covers) else {
            return Err(OpError::Invalid(format!(
                "invalid range of {range} seconds: it must be between 1 second and 30 days"
            )));
        };
        let end = unix_seconds(now) - SETTLE_SECONDS;
        Ok(Self { resolution, starts: end - range + 1..=end, sums: Points::new() })
    }

    /// Returns the start of the period.
    #[must_use]
    pub fn start(&self) -> Timestamp {
        Timestamp { seconds: *self.starts.start(), nanos: 0 }
    }

    /// Adds `point` to its interval, if the window has it.
    pub fn add(&mut self, point: &UsagePoint) {
        let start = point.start();
        if self.starts.contains(&start) && start % self.resolution.step == 0 {
            add_point(self.sums.entry(start).or_insert_with(|| empty_point(start)), point);
        }
    }

    /// Adds this node's series that `request` selects. Blocks on file I/O.
    pub(super) fn add_local(
        &mut self,
        request: &GetUsageHistoryRequest,
        history: &Mutex<History>,
        archive: &Archive,
    ) -> Result<(), OpError> {
        let keys = history.lock().select(request);
        for key in keys {
            let mut points = history.lock().points(&key, self.resolution, *self.starts.end());
            if self.resolution == HOURLY {
                // An archived hour replaces the same hour of the history, which may be incomplete.
                points.extend(archive.read(&key).map_err(|error| {
                    OpError::Failed(format!("cannot read {}: {error}", archive.dir.display()))
                })?);
            }
            points.values().for_each(|point| self.add(point));
        }
        Ok(())
    }

    /// Returns the sums as a time series.
    pub fn into_response(self) -> GetUsageHistoryResponse {
        let end = FINE.start_of(*self.starts.end()) + FINE.step;
        GetUsageHistoryResponse {
            step: Some(proto_duration(Duration::from_secs(self.resolution.step.unsigned_abs()))),
            points: self.sums.into_values().collect(),
            end: Some(Timestamp { seconds: end, nanos: 0 }),
            latency_bounds_seconds: LATENCY_BUCKETS.to_vec(),
            ..GetUsageHistoryResponse::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_is_bounded_whatever_is_added() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(3_000_000);
        for (seconds, expected) in [
            (3600, Some(240)),
            (86_400, Some(288)),
            (7 * 86_400, Some(168)),
            (30 * 86_400, Some(720)),
            (30 * 86_400 + 1, None),
            (0, None),
        ] {
            let range = Some(proto_duration(Duration::from_secs(seconds)));
            let request = GetUsageHistoryRequest { range, ..GetUsageHistoryRequest::default() };
            let count = Window::new(&request, now).ok().map(|mut window| {
                let starts = (0..3_100_000).step_by(300).chain(2_990_000..3_010_000);
                for start in starts.chain([i64::MIN, i64::MAX]) {
                    window.add(&empty_point(start));
                }
                window.into_response().points.len()
            });
            assert_eq!(count, expected, "{seconds} seconds");
        }
    }
}
