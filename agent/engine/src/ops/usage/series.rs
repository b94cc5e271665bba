//! The last 24 hours of one host or service, at two resolutions.
//!
//! The types are protobuf messages, so that they can be saved as they are. Times are Unix times in
//! seconds.

use prost::Message;
use shoal_proto::v1::{RequestCounts, ResourceUsage, UsagePoint};

use super::resolution::{COARSE, FINE, Resolution, empty_point};

#[derive(PartialEq, Message)]
pub(super) struct Series {
    #[prost(string, tag = "1")]
    pub(super) stack: String,
    #[prost(message, repeated, tag = "2")]
    fine: Vec<Interval>,
    #[prost(message, repeated, tag = "3")]
    coarse: Vec<Interval>,
    /// The full name of the service.
    #[prost(string, tag = "4")]
    pub(super) name: String,
}

/// Sums of the samples in one interval. Single precision nearly halves the size of the history.
#[derive(PartialEq, Message)]
struct Interval {
    #[prost(int64, tag = "1")]
    start: i64,
    #[prost(uint32, tag = "2")]
    samples: u32,
    #[prost(float, tag = "3")]
    cpu: f32,
    #[prost(float, tag = "4")]
    memory: f32,
    #[prost(float, tag = "5")]
    received: f32,
    #[prost(float, tag = "6")]
    sent: f32,
    #[prost(float, tag = "7")]
    read: f32,
    #[prost(float, tag = "8")]
    written: f32,
    #[prost(float, tag = "9")]
    disk: f32,
    #[prost(uint64, tag = "10")]
    peak_memory: u64,
    #[prost(uint64, tag = "11")]
    memory_limit: u64,
    #[prost(uint32, tag = "12")]
    oom_kills: u32,
    /// Boxed, because most services have no route.
    #[prost(message, optional, boxed, tag = "13")]
    requests: Option<Box<RequestCounts>>,
}

impl Series {
    fn intervals(&self, resolution: Resolution) -> &[Interval] {
        if resolution == FINE { &self.fine } else { &self.coarse }
    }

    /// Returns the start of the last interval, or `None` if the series is empty.
    pub(super) fn last_active(&self) -> Option<i64> {
        self.coarse.last().map(|last| last.start)
    }

    /// Deletes old intervals, and future intervals after the clock was set back.
    pub(super) fn expire(&mut self, now: i64) {
        for (intervals, resolution) in [(&mut self.fine, FINE), (&mut self.coarse, COARSE)] {
            intervals.truncate(intervals.partition_point(|interval| interval.start <= now));
            let oldest = now - resolution.retention;
            let expired = intervals.partition_point(|interval| interval.start < oldest);
            intervals.drain(..expired);
        }
    }

    /// Adds the measurements of `point`. The series must have been expired at `time`.
    pub(super) fn record(&mut self, time: i64, point: &UsagePoint) {
        for (intervals, resolution) in [(&mut self.fine, FINE), (&mut self.coarse, COARSE)] {
            let start = resolution.start_of(time);
            let current = intervals.pop_if(|last| last.start == start);
            let mut current = current.unwrap_or(Interval { start, ..Interval::default() });
            current.add(point);
            // Doubling the capacity would waste nearly half of it.
            intervals.reserve_exact(1);
            intervals.push(current);
        }
    }

    /// Returns the points at the resolution [`FINE`] or [`COARSE`], oldest first.
    pub(super) fn points(&self, host: &Self, resolution: Resolution) -> Vec<UsagePoint> {
        let host = host.intervals(resolution);
        let point = |interval: &Interval| {
            // Average over all of the node's samples. Otherwise a task that moved during the
            // interval would count in full on both nodes.
            let index = host.binary_search_by_key(&interval.start, |other| other.start).ok();
            let usage = index.map(|index| interval.average(host[index].samples));
            UsagePoint { usage, ..interval.activity() }
        };
        self.intervals(resolution).iter().map(point).collect()
    }
}

impl Interval {
    fn add(&mut self, point: &UsagePoint) {
        let mut activity = self.activity();
        activity.add_activity(point);
        self.peak_memory = activity.peak_memory_bytes;
        self.memory_limit = activity.memory_limit_bytes;
        self.oom_kills = activity.oom_kills;
        self.requests = activity.requests.map(Box::new);

        let Some(usage) = point.usage else { return };
        self.samples = self.samples.saturating_add(1);
        self.cpu += usage.cpu_cores as f32;
        self.memory += usage.memory_bytes as f32;
        self.received += usage.received_bytes_per_second as f32;
        self.sent += usage.sent_bytes_per_second as f32;
        self.read += usage.read_bytes_per_second as f32;
        self.written += usage.written_bytes_per_second as f32;
        self.disk += usage.disk_bytes as f32;
    }

    /// Returns the interval as a point without `usage`.
    fn activity(&self) -> UsagePoint {
        UsagePoint {
            requests: self.requests.as_deref().cloned(),
            peak_memory_bytes: self.peak_memory,
            memory_limit_bytes: self.memory_limit,
            oom_kills: self.oom_kills,
            ..empty_point(self.start)
        }
    }

    fn average(&self, samples: u32) -> ResourceUsage {
        let average = |sum: f32| f64::from(sum) / f64::from(samples);
        ResourceUsage {
            cpu_cores: average(self.cpu),
            memory_bytes: average(self.memory),
            received_bytes_per_second: average(self.received),
            sent_bytes_per_second: average(self.sent),
            read_bytes_per_second: average(self.read),
            written_bytes_per_second: average(self.written),
            disk_bytes: average(self.disk),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_one_day_in_bounded_memory() {
        let mut series = Series::default();
        for time in (0..2 * COARSE.retention).step_by(15) {
            series.expire(time + 7);
            series.record(time + 7, &UsagePoint::default());
        }
        assert_eq!((series.fine.len(), series.coarse.len()), (240, 288));
        let capacity = series.fine.capacity() + series.coarse.capacity();
        assert!(capacity * size_of::<Interval>() < 39_000);
    }
}
