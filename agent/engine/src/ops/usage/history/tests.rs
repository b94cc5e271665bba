//! The history and its archive on a fake clock.

use std::ops::Range;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use shoal_lock::Mutex;
use shoal_proto::Timestamp;
use shoal_proto::api::time::proto_duration;
use shoal_proto::v1::{RequestCounts, ResourceUsage, ServiceIdentity};
use tempfile::TempDir;

use super::*;
use crate::ops::usage::Window;
use crate::ops::usage::archive::Archive;
use crate::ops::usage::reading::ServiceReading;

const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;

/// The history of one node. A service's name is its ID without the trailing digits.
struct Node {
    history: Mutex<History>,
    archive: Archive,
    _dir: TempDir,
}

impl Node {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let archive = Archive { dir: dir.path().join("hours") };
        Self { history: Mutex::default(), archive, _dir: dir }
    }

    /// Records `point` for each of the services `ids` of the stack `app`.
    fn record(&self, time: i64, ids: &[&str], point: &UsagePoint) {
        let service = |id: &&str| {
            let (name, stack) = (name_of(id), "app".to_owned());
            ((*id).to_owned(), ServiceReading { name, stack, point: point.clone() })
        };
        let services = ids.iter().map(service).collect();
        let reading = Reading { host: Some(ResourceUsage::default()), services };
        self.history.lock().record(time + 7, reading);
    }

    /// Records that each service uses one core during `period`.
    fn run(&self, period: Range<i64>, ids: &[&str]) {
        period.step_by(15).for_each(|time| self.record(time, ids, &one_core()));
    }

    /// Saves and loads the history and archives its hours, as a restart of the agent does.
    fn restart(&self, time: i64) {
        let mut history = self.history.lock();
        *history = History::decode(history.encode_to_vec().as_slice()).unwrap();
        self.archive.update(history.completed_hours(time), SystemTime::now()).unwrap();
    }

    fn read(&self, request: GetUsageHistoryRequest, now: i64, range: i64) -> Vec<UsagePoint> {
        let seconds = |count: i64| Duration::from_secs(count.unsigned_abs());
        let range = Some(proto_duration(seconds(range)));
        let request = GetUsageHistoryRequest { range, ..request };
        let mut window = Window::new(&request, UNIX_EPOCH + seconds(now + 5)).unwrap();
        window.add_local(&request, &self.history, &self.archive).unwrap();
        window.into_response().points
    }

    fn cores(&self, ids: &[&str], now: i64, range: i64) -> Vec<f64> {
        cores(&self.read(select(ids, 0), now, range))
    }
}

fn name_of(id: &str) -> String {
    id.trim_end_matches(|letter: char| letter.is_ascii_digit()).to_owned()
}

fn one_core() -> UsagePoint {
    let usage = Some(ResourceUsage { cpu_cores: 1.0, ..ResourceUsage::default() });
    UsagePoint { usage, ..UsagePoint::default() }
}

fn cores(points: &[UsagePoint]) -> Vec<f64> {
    points.iter().map(|point| point.usage.unwrap().cpu_cores).collect()
}

/// Returns a manager's request for the services `ids`, which were created at `created`.
fn select(ids: &[&str], created: i64) -> GetUsageHistoryRequest {
    let created_at = Some(Timestamp { seconds: created, nanos: 0 });
    let identity =
        |id: &&str| ServiceIdentity { id: (*id).to_owned(), name: name_of(id), created_at };
    GetUsageHistoryRequest {
        stack: "app".to_owned(),
        resolved_services: ids.iter().map(identity).collect(),
        ..GetUsageHistoryRequest::default()
    }
}

fn requests(total: u64, server_errors: u64, latency_buckets: &[u64]) -> Option<RequestCounts> {
    let latency_buckets = latency_buckets.to_vec();
    Some(RequestCounts { total, client_errors: 0, server_errors, latency_buckets })
}

#[test]
fn removal_of_a_stack_deletes_its_series_and_their_files() {
    let node = Node::new();
    node.run(0..2 * HOUR, &["web1"]);
    node.restart(2 * HOUR);

    for (stack, is_kept) in [("other", true), ("app", false)] {
        let removed = node.history.lock().remove_stack(stack);
        removed.iter().for_each(|key| node.archive.remove(key).unwrap());
        assert_eq!(node.history.lock().services.contains_key("web1"), is_kept, "{stack}");
        assert_eq!(node.archive.dir.join("web1").exists(), is_kept, "{stack}");
    }
}

#[test]
fn thirty_one_days_return_720_points() {
    let node = Node::new();
    // The last hour is half over, so it comes from memory.
    let now = 31 * DAY + HOUR / 2;
    for time in (0..now).step_by(300) {
        if time % (20 * HOUR) == 0 {
            node.restart(time);
        }
        let is_spike = time == 10 * DAY + 600;
        let point = UsagePoint {
            requests: requests(10, 1, &[9, 0, 1]),
            peak_memory_bytes: if is_spike { 250 } else { 100 },
            memory_limit_bytes: 256,
            oom_kills: if is_spike { 4 } else { 0 },
            ..one_core()
        };
        node.record(time, &["web"], &point);
    }

    let points = node.read(select(&["web"], 0), now, 30 * DAY);
    assert_eq!(cores(&points), [1.0; 720]);
    assert_eq!((points[0].start(), points[719].start()), (DAY + HOUR, 31 * DAY));
    assert!(points[..719].iter().all(|hour| hour.requests == requests(120, 12, &[108, 0, 12])));
    assert_eq!(points[719].requests, requests(60, 6, &[54, 0, 6]));
    let spikes = points.iter().filter(|hour| hour.peak_memory_bytes > 100 || hour.oom_kills > 0);
    let spikes = spikes.map(|hour| {
        (hour.start(), hour.peak_memory_bytes, hour.memory_limit_bytes, hour.oom_kills)
    });
    assert_eq!(Vec::from_iter(spikes), [(10 * DAY, 250, 256, 4)]);
    assert_eq!(node.archive.read(&SeriesKey::Service("web".to_owned())).unwrap().len(), 720);
    assert_eq!(node.read(GetUsageHistoryRequest::default(), now, 30 * DAY).len(), 720);
}

#[test]
fn keeps_one_day_at_finer_resolutions() {
    let node = Node::new();
    node.run(0..HOUR, &["web", "removed"]);
    node.run(HOUR..DAY + 2 * HOUR, &["web", "db"]);
    assert!(!node.history.lock().services.contains_key("removed"));

    node.restart(DAY + 2 * HOUR);
    assert_eq!(node.cores(&["web"], DAY + 2 * HOUR, HOUR), [1.0; 240]);
    assert_eq!(node.cores(&["web", "db"], DAY + 2 * HOUR, DAY), [2.0; 288]);
}

#[test]
fn task_counts_only_for_the_time_that_it_ran_here() {
    let node = Node::new();
    node.run(0..75, &["web"]);
    node.run(75..600, &[]);
    assert_eq!(node.cores(&["web"], 600, DAY), [0.25]);

    // The node fails a quarter into the next hour, and returns days later.
    node.run(HOUR..HOUR + 900, &["db"]);
    node.restart(5 * DAY);
    node.run(5 * DAY..5 * DAY + 15, &[]);
    assert_eq!(node.cores(&["db"], 5 * DAY, 7 * DAY), [0.25]);
}

#[test]
fn requests_count_on_a_node_without_tasks() {
    let node = Node::new();
    let mut reading = Reading::default();
    reading.set_requests([("web".to_owned(), requests(3, 1, &[3]).unwrap())].into());
    let kills = UsagePoint { oom_kills: 2, peak_memory_bytes: 16, ..UsagePoint::default() };
    reading.add_kills([("web".to_owned(), kills)].into());
    node.history.lock().record(7, reading);
    node.restart(HOUR);

    for range in [HOUR, DAY, 7 * DAY] {
        let [point] = &node.read(select(&["web"], 0), HOUR, range)[..] else { panic!("{range}") };
        assert_eq!((&point.requests, point.oom_kills), (&requests(3, 1, &[3]), 2));
        assert_eq!(point.peak_memory_bytes, 16);
    }
}

#[test]
fn new_service_with_the_same_name_inherits_nothing() {
    let node = Node::new();
    node.run(0..HOUR + 60, &["web1"]);
    node.restart(HOUR + 60);
    for range in [HOUR, DAY, 30 * DAY] {
        assert!(!node.cores(&["web1"], HOUR + 60, range).is_empty());
        assert!(node.cores(&["web2"], HOUR + 60, range).is_empty());
    }
}

#[test]
fn history_of_release_0_3_opens_whole() {
    // The interval at 300 has one sample of one core.
    let interval = b"\x08\xac\x02\x10\x01\x1d\x00\x00\x80\x3f";
    let tiers = [&b"\x12\x0a"[..], interval, b"\x1a\x0a", interval].concat();
    let file =
        [&b"\x0a\x18"[..], &tiers, b"\x12\x24\x0a\x03web\x12\x1d\x0a\x03app", &tiers].concat();
    let node = Node::new();
    *node.history.lock() = History::decode(file.as_slice()).unwrap();
    node.run(600..615, &["web1"]);

    let old_manager = GetUsageHistoryRequest { stack: "app".to_owned(), ..Default::default() };
    for (case, request, expected) in [
        ("the same service", select(&["web1"], 100), &[1.0, 1.0][..]),
        ("a manager of 0.3", old_manager, &[1.0, 1.0]),
        ("a later service", select(&["web2"], 400), &[]),
        ("the host", GetUsageHistoryRequest::default(), &[1.0, 0.0]),
    ] {
        for range in [HOUR, DAY] {
            assert_eq!(cores(&node.read(request.clone(), 615, range)), expected, "{case}");
        }
    }
}

#[test]
fn setting_the_clock_back_keeps_intervals_in_order() {
    let node = Node::new();
    node.run(0..900, &["web"]);
    node.run(300..600, &["web"]);
    assert_eq!(node.cores(&["web"], 600, HOUR), [1.0; 40]);
}

#[test]
fn evicts_inactive_services_at_the_limit() {
    let ids: Vec<_> = (0..MAX_SERVICES).map(|number| format!("old{number}")).collect();
    let node = Node::new();
    node.run(0..15, &Vec::from_iter(ids.iter().map(String::as_str)));
    node.run(300..315, &["new"]);
    let history = node.history.lock();
    assert!(history.services.len() == MAX_SERVICES && history.services.contains_key("new"));
}
