//! The phases of one run of a scenario, which scripts/bench_chart.py draws.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use super::node_watch::NodeHistory;

/// Returns the seconds since the epoch, which is the clock of container events.
pub(super) fn now() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs_f64()
}

pub(super) struct Timeline {
    /// The start of the run, in seconds since the epoch. The other times are relative to it.
    pub(super) origin: f64,
    /// The measured time, once the scenario has chosen which response counts.
    pub(super) result: f64,
    /// The time of each node's first correct response.
    responses: Vec<f64>,
    /// Arrays of lane, phase, start and end.
    spans: Vec<Value>,
}

impl Timeline {
    pub(super) fn start() -> Self {
        Self { origin: now(), result: f64::NAN, responses: Vec::new(), spans: Vec::new() }
    }

    pub(super) fn until_first_response(mut self) -> Self {
        self.result = self.responses.iter().copied().reduce(f64::min).unwrap();
        self
    }

    pub(super) fn until_last_response(mut self) -> Self {
        self.result = self.responses.iter().copied().reduce(f64::max).unwrap();
        self
    }

    /// Runs one of the user's commands, and adds it as a phase.
    pub(super) fn add_command<T>(&mut self, phase: &str, command: impl FnOnce() -> T) {
        let start = now();
        command();
        self.add_span("commands", phase, start, now());
    }

    /// Adds a node. `events` are its container events, as JSON lines in Docker's format.
    pub(super) fn add_node(&mut self, node: usize, history: &NodeHistory, events: &str) {
        let node = format!("node {}", node + 1);
        self.responses.push(history.responded_at - self.origin);
        for fetch in &history.fetches {
            self.add_span(&format!("{node}: images"), "fetch and unpack", fetch.start, fetch.end);
        }

        // The lane, phase and start of each container's current span.
        let mut open: BTreeMap<String, (String, &str, f64)> = BTreeMap::new();
        for line in events.lines() {
            let event: Value = serde_json::from_str(line).unwrap();
            let next_phase = match event["Action"].as_str() {
                Some("create") => Some("create container"),
                Some("start") => Some("run until healthy or done"),
                Some("kill") => Some("stop"),
                Some("die" | "destroy" | "health_status: healthy") => None,
                _ => continue,
            };
            let attributes = &event["Actor"]["Attributes"];
            let Some(service) = attributes["com.docker.swarm.service.name"].as_str() else {
                continue;
            };

            let container = event["Actor"]["ID"].to_string();
            let time = event["timeNano"].as_f64().unwrap() / 1e9;
            if let Some((lane, phase, start)) = open.remove(&container) {
                self.add_span(&lane, phase, start, time);
            }
            if let Some(phase) = next_phase {
                let lane = format!("{node}: {}", service.trim_start_matches("shop_"));
                open.insert(container, (lane, phase, time));
            }
        }
        for (lane, phase, start) in open.into_values() {
            self.add_span(&lane, phase, start, now());
        }
    }

    fn add_span(&mut self, lane: &str, phase: &str, start: f64, end: f64) {
        let [start, end] = [start, end].map(|time| ((time - self.origin) * 100.0).round() / 100.0);
        self.spans.push(json!([lane, phase, start, end]));
    }
}

/// Describes the run with the median result, or returns `null` if there are no runs.
pub(super) fn median(runs: &[Timeline]) -> Value {
    let mut sorted: Vec<&Timeline> = runs.iter().collect();
    sorted.sort_by(|left, right| left.result.total_cmp(&right.result));
    let middle = sorted.get(sorted.len() / 2);
    middle.map_or(Value::Null, |run| json!({"seconds": run.result, "spans": run.spans}))
}
