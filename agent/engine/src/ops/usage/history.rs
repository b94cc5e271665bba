//! The last 24 hours of usage of the host and of each service, at two resolutions.
//!
//! The types are protobuf messages, so that the history can be saved as it is. Times are Unix times
//! in seconds.

use std::collections::BTreeMap;

use prost::Message;
use shoal_proto::v1::{GetUsageResponse, ResourceUsage};

use super::Window;

/// Maximum number of services. The service that has been inactive for longest is evicted first.
const MAX_SERVICES: usize = 1000;
pub(super) const FINE: Resolution = Resolution { step: 15, retention: 3600 };
pub(super) const COARSE: Resolution = Resolution { step: 300, retention: 24 * 3600 };

/// The length of an interval and the age at which it is deleted, in seconds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Resolution {
    pub(super) step: i64,
    pub(super) retention: i64,
}

#[derive(Message)]
pub(super) struct History {
    #[prost(message, required, tag = "1")]
    host: Series,
    /// Series by full service name.
    #[prost(btree_map = "string, message", tag = "2")]
    services: BTreeMap<String, Series>,
}

#[derive(PartialEq, Message)]
struct Series {
    #[prost(string, tag = "1")]
    stack: String,
    #[prost(message, repeated, tag = "2")]
    fine: Vec<Interval>,
    #[prost(message, repeated, tag = "3")]
    coarse: Vec<Interval>,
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
}

impl History {
    /// Adds a sample of this node's usage, and deletes expired intervals.
    pub(super) fn record(&mut self, time: i64, usage: &GetUsageResponse) {
        self.host.expire(time);
        self.services.values_mut().for_each(|series| series.expire(time));
        self.services.retain(|_, series| !series.coarse.is_empty());
        self.host.record(time, usage.nodes.first().and_then(|node| node.usage).unwrap_or_default());
        for service in &usage.services {
            let series = self.services.entry(service.service.clone()).or_default();
            series.stack.clone_from(&service.stack);
            series.record(time, service.usage.unwrap_or_default());
        }
        while self.services.len() > MAX_SERVICES {
            let last_active = |series: &Series| series.coarse.last().map(|last| last.start);
            let oldest = self.services.iter().min_by_key(|(_, series)| last_active(series));
            let oldest = oldest.map(|(name, _)| name.clone()).unwrap_or_default();
            self.services.remove(&oldest);
        }
    }

    /// Adds the matching services to `window`, or the host if both names are empty.
    pub(super) fn read(&self, stack: &str, service: &str, window: &mut Window) {
        if stack.is_empty() && service.is_empty() {
            return self.read_series(&self.host, window);
        }
        for (name, series) in &self.services {
            let is_in_stack = stack.is_empty() || series.stack == stack;
            let is_selected = service.is_empty() || name == service;
            if is_in_stack && is_selected {
                self.read_series(series, window);
            }
        }
    }

    fn read_series(&self, series: &Series, window: &mut Window) {
        let host = self.host.intervals(window.resolution);
        for interval in series.intervals(window.resolution) {
            // Average over all of the node's samples. Otherwise a task that moved during the
            // interval would count in full on both nodes.
            if let Ok(index) = host.binary_search_by_key(&interval.start, |other| other.start) {
                window.add(interval.start, interval.average(host[index].samples));
            }
        }
    }
}

impl Series {
    fn intervals(&self, resolution: Resolution) -> &[Interval] {
        if resolution == FINE { &self.fine } else { &self.coarse }
    }

    /// Deletes old intervals, and future intervals after the clock was set back.
    fn expire(&mut self, now: i64) {
        for (intervals, resolution) in [(&mut self.fine, FINE), (&mut self.coarse, COARSE)] {
            intervals
                .retain(|interval| (now - resolution.retention..=now).contains(&interval.start));
        }
    }

    fn record(&mut self, time: i64, usage: ResourceUsage) {
        for (intervals, resolution) in [(&mut self.fine, FINE), (&mut self.coarse, COARSE)] {
            let start = time - time % resolution.step;
            let current = intervals.pop_if(|last| last.start == start);
            let mut current = current.unwrap_or(Interval { start, ..Interval::default() });
            current.add(usage);
            // Doubling the capacity would waste nearly half of it.
            intervals.reserve_exact(1);
            intervals.push(current);
        }
    }
}

impl Interval {
    fn add(&mut self, usage: ResourceUsage) {
        self.samples = self.samples.saturating_add(1);
        self.cpu += usage.cpu_cores as f32;
        self.memory += usage.memory_bytes as f32;
        self.received += usage.received_bytes_per_second as f32;
        self.sent += usage.sent_bytes_per_second as f32;
        self.read += usage.read_bytes_per_second as f32;
        self.written += usage.written_bytes_per_second as f32;
        self.disk += usage.disk_bytes as f32;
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
    use std::time::{Duration, UNIX_EPOCH};

    use shoal_proto::api::time::proto_duration;
    use shoal_proto::v1::{GetUsageHistoryRequest, ServiceUsage};

    use super::*;

    const DAY: i64 = 86_400;

    /// Records that each service of stack `app` uses one core during `period`.
    fn run(history: &mut History, period: std::ops::Range<i64>, services: &[&str]) {
        let service = |name: &&str| ServiceUsage {
            service: (*name).to_owned(),
            stack: "app".to_owned(),
            usage: Some(ResourceUsage { cpu_cores: 1.0, ..ResourceUsage::default() }),
            ..ServiceUsage::default()
        };
        let services = services.iter().map(service).collect();
        let usage = GetUsageResponse { services, ..GetUsageResponse::default() };
        period.step_by(15).for_each(|time| history.record(time + 7, &usage));
    }

    fn cores(history: &History, service: &str, now: i64, range: i64) -> Vec<f64> {
        let seconds = |count: i64| Duration::from_secs(count.unsigned_abs());
        let range = Some(proto_duration(seconds(range)));
        let request = GetUsageHistoryRequest { range, ..GetUsageHistoryRequest::default() };
        let mut window = Window::new(&request, UNIX_EPOCH + seconds(now + 5)).unwrap();
        history.read("app", service, &mut window);
        window.into_response().points.iter().map(|point| point.usage.unwrap().cpu_cores).collect()
    }

    #[test]
    fn keeps_one_day_in_bounded_memory() {
        let mut history = History::default();
        run(&mut history, 0..3600, &["web", "removed"]);
        run(&mut history, 3600..2 * DAY, &["web", "db"]);
        assert!(!history.services.contains_key("removed"));
        let web = &history.services["web"];
        assert!((web.fine.capacity() + web.coarse.capacity()) * size_of::<Interval>() < 22_000);

        let history = History::decode(history.encode_to_vec().as_slice()).unwrap();
        assert_eq!(cores(&history, "web", 2 * DAY, 3600), [1.0; 240]);
        assert_eq!(cores(&history, "", 2 * DAY, DAY), [2.0; 288]);
    }

    #[test]
    fn task_counts_only_for_the_time_that_it_ran_here() {
        let mut history = History::default();
        run(&mut history, 0..75, &["web"]);
        run(&mut history, 75..600, &[]);
        assert_eq!(cores(&history, "web", 600, DAY), [0.25]);
    }

    #[test]
    fn setting_the_clock_back_keeps_intervals_in_order() {
        let mut history = History::default();
        run(&mut history, 0..900, &["web"]);
        run(&mut history, 300..600, &["web"]);
        assert_eq!(cores(&history, "web", 600, 3600), [1.0; 40]);
    }

    #[test]
    fn evicts_inactive_services_at_the_limit() {
        let names: Vec<_> = (0..MAX_SERVICES).map(|number| format!("old{number}")).collect();
        let mut history = History::default();
        run(&mut history, 0..15, &Vec::from_iter(names.iter().map(String::as_str)));
        run(&mut history, 300..315, &["new"]);
        assert!(history.services.len() == MAX_SERVICES && history.services.contains_key("new"));
    }
}
