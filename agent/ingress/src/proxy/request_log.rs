//! Limits the lines of the services' request logs, and queues them until an agent stores them.
//!
//! No request waits for the agent or the disk. A line that exceeds a limit is counted instead.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use shoal_lock::Mutex;
use shoal_proto::api::request_log::{LoggedRequest, RequestClass, RequestLine};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// The period for which [`MAX_LINES`] applies, and after which dropped lines are reported.
const LIMIT_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of lines per service, class and interval.
const MAX_LINES: u32 = 100;
/// Number of queued bytes beyond which lines are dropped, as while the agent is stopped.
const MAX_QUEUED_BYTES: usize = 4 << 20;

/// A line for a request log, as the proxy sends it to the agent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RequestRecord {
    /// The ID of the route's service.
    pub service_id: String,
    /// Which of the service's logs the line belongs to.
    pub class: RequestClass,
    /// When the request has ended.
    pub time: SystemTime,
    /// The line.
    pub line: RequestLine,
}

#[derive(Default)]
pub(crate) struct RequestLog {
    state: Mutex<State>,
    /// Signals a queued line, or the first dropped line of an interval.
    changed: Notify,
}

#[derive(Default)]
struct State {
    queue: Queue,
    /// The lines of the current interval, by service ID and class.
    counts: BTreeMap<String, [Count; RequestClass::ALL.len()]>,
    interval_end: Option<Instant>,
}

#[derive(Default, Clone, Copy)]
struct Count {
    kept: u32,
    dropped: u64,
}

/// Records as lines of JSON, oldest first.
#[derive(Default)]
struct Queue {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
}

impl RequestLog {
    /// Logs a request, or counts it as dropped. `describe` is called only if it is logged.
    pub(super) fn push(
        &self,
        service_id: &str,
        class: RequestClass,
        describe: impl FnOnce() -> LoggedRequest,
    ) {
        if self.state.lock().push(service_id, class, Instant::now(), describe) {
            self.changed.notify_one();
        }
    }

    /// Writes the records to `agent` until that fails. A record stays queued until it is written,
    /// so the next call continues with it.
    pub(crate) async fn deliver(&self, mut agent: impl AsyncWrite + Unpin) -> io::Result<()> {
        loop {
            let (next, report_at) = {
                let mut state = self.state.lock();
                state.end_interval(Instant::now());
                (state.queue.lines.front().cloned(), state.report_at())
            };
            match (next, report_at) {
                (Some(line), _) => {
                    agent.write_all(&line).await?;
                    self.state.lock().queue.pop();
                }
                (None, Some(at)) => _ = timeout_at(at, self.changed.notified()).await,
                (None, None) => self.changed.notified().await,
            }
        }
    }
}

impl State {
    /// Implements [`RequestLog::push`]. Returns whether the delivery has new work.
    fn push(
        &mut self,
        service_id: &str,
        class: RequestClass,
        now: Instant,
        describe: impl FnOnce() -> LoggedRequest,
    ) -> bool {
        self.end_interval(now);
        self.interval_end.get_or_insert(now + LIMIT_INTERVAL);
        let count = &mut self.counts.entry(service_id.to_owned()).or_default()[class as usize];
        if count.kept == MAX_LINES || self.queue.is_full() {
            count.dropped += 1;
            return count.dropped == 1;
        }

        count.kept += 1;
        self.queue.push(service_id, class, RequestLine::Request(describe()));
        true
    }

    /// Reports the dropped lines and resets the limits, if the interval is over. While the queue is
    /// full, the interval continues.
    fn end_interval(&mut self, now: Instant) {
        if self.interval_end.is_none_or(|end| now < end) || self.queue.is_full() {
            return;
        }
        self.interval_end = None;
        for (service_id, counts) in std::mem::take(&mut self.counts) {
            for (class, Count { dropped, .. }) in RequestClass::ALL.into_iter().zip(counts) {
                if dropped > 0 {
                    self.queue.push(&service_id, class, RequestLine::Dropped { dropped });
                }
            }
        }
    }

    /// Returns when to report dropped lines, if the queue is empty and there are any.
    fn report_at(&self) -> Option<Instant> {
        let has_dropped = || self.counts.values().flatten().any(|count| count.dropped > 0);
        self.interval_end.filter(|_| self.queue.lines.is_empty() && has_dropped())
    }
}

impl Queue {
    fn is_full(&self) -> bool {
        self.bytes >= MAX_QUEUED_BYTES
    }

    fn push(&mut self, service_id: &str, class: RequestClass, line: RequestLine) {
        // The clock is read under the lock, so that the records are in time order.
        let time = SystemTime::now();
        let record = RequestRecord { service_id: service_id.to_owned(), class, time, line };
        let Ok(mut encoded) = serde_json::to_vec(&record) else { return };
        encoded.push(b'\n');
        encoded.shrink_to_fit();
        self.bytes += encoded.len();
        self.lines.push_back(encoded);
    }

    fn pop(&mut self) -> Option<Vec<u8>> {
        self.lines.pop_front().inspect(|line| self.bytes -= line.len())
    }
}

#[cfg(test)]
mod tests {
    use super::RequestClass::{Failed, Slow};
    use super::*;

    /// Empties the queue. Returns the number of requests, and the sum of the reported drops.
    fn drain(state: &mut State) -> (u64, u64) {
        let (mut requests, mut drops) = (0, 0);
        while let Some(line) = state.queue.pop() {
            match serde_json::from_slice::<RequestRecord>(&line).unwrap().line {
                RequestLine::Dropped { dropped } => drops += dropped,
                _ => requests += 1,
            }
        }
        (requests, drops)
    }

    #[test]
    fn flood_is_counted_and_displaces_no_other_class_or_service() {
        let (mut state, start) = (State::default(), Instant::now());
        for (service, class, sent, kept) in
            [("a", Failed, 250, 100), ("a", Slow, 3, 3), ("b", Failed, 3, 3), ("a", Failed, 1, 0)]
        {
            for _ in 0..sent {
                state.push(service, class, start, LoggedRequest::default);
            }
            assert_eq!(drain(&mut state), (kept, 0), "{service} {class:?}");
        }

        let end = start + LIMIT_INTERVAL;
        assert_eq!(state.report_at(), Some(end));
        state.push("a", Failed, end, LoggedRequest::default);
        assert_eq!(drain(&mut state), (1, 151));
        assert_eq!(state.report_at(), None);
    }

    #[test]
    fn queue_is_bounded_without_an_agent_and_every_request_is_accounted_for() {
        let (mut state, mut now) = (State::default(), Instant::now());
        let large = || LoggedRequest { path: "x".repeat(64 << 10), ..LoggedRequest::default() };
        for _ in 0..1000 {
            now += Duration::from_secs(1);
            state.push("a", Failed, now, large);
        }
        assert!(state.queue.bytes < MAX_QUEUED_BYTES + (128 << 10));

        let (requests, _) = drain(&mut state);
        state.end_interval(now);
        assert_eq!(drain(&mut state), (0, 1000 - requests));
    }
}
