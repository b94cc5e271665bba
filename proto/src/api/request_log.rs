//! The lines of a service's request log, and the filter that selects them.
//!
//! Any reader of a service's logs may read these lines. They therefore have no query, no header
//! and no client address.

use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::time::std_duration;
use crate::v1::RequestFilter;

/// The latency above which a request is kept by default.
pub const SLOW_LATENCY: Duration = Duration::from_secs(1);
const SERVER_ERRORS: RangeInclusive<u16> = 500..=599;

/// Why a request is kept. Each class has its own limits, so that no class displaces another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RequestClass {
    /// The status is 5xx.
    Failed,
    /// The latency is above [`SLOW_LATENCY`].
    Slow,
    /// The route has an access log.
    Other,
}

impl RequestClass {
    /// All classes, in the order of their discriminants.
    pub const ALL: [Self; 3] = [Self::Failed, Self::Slow, Self::Other];

    /// Classifies a request. A stream is never slow, because its response headers may arrive only
    /// with its first message.
    #[must_use]
    pub fn of(status: u16, latency: Duration, is_stream: impl FnOnce() -> bool) -> Self {
        if SERVER_ERRORS.contains(&status) {
            Self::Failed
        } else if latency > SLOW_LATENCY && !is_stream() {
            Self::Slow
        } else {
            Self::Other
        }
    }
}

/// A request that the ingress has answered, or whose client has left.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct LoggedRequest {
    /// The value of `X-Request-Id` that the task has received.
    pub request_id: String,
    /// The HTTP method.
    pub method: String,
    /// The host, without the port.
    pub host: String,
    /// The path, without the query.
    pub path: String,
    /// The status code, or 499 if the client has left before the response.
    pub status: u16,
    /// The time from the request headers to the response headers, in milliseconds.
    pub latency_ms: f64,
    /// The task of the last attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub task_id: Option<String>,
    /// That task's slot.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slot: Option<u64>,
    /// The revision of the stack that has deployed the task's spec.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stack_revision: Option<u64>,
    /// The revision of the service that the task runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service_revision: Option<u64>,
    /// Why the response is not a task's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The fields of a [`LoggedRequest`] that a [`RequestSelector`] tests.
#[derive(Debug, Clone, Copy, PartialEq, Deserialize)]
pub struct RequestOutcome {
    status: u16,
    latency_ms: f64,
}

impl RequestOutcome {
    /// Decodes a stored line without copying its text. Returns `None` unless it is a request.
    #[must_use]
    pub fn parse(line: &[u8]) -> Option<Self> {
        serde_json::from_slice(line).ok()
    }
}

/// The text that `ctl` prints and that a search matches.
impl fmt::Display for LoggedRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { request_id, method, host, path, status, latency_ms, .. } = self;
        write!(f, "{status} {method} {host}{path} {latency_ms:.0}ms")?;
        // Only the stack's history has the commit.
        match (self.stack_revision, self.service_revision) {
            (Some(number), _) => write!(f, " stack_revision={number}")?,
            (None, Some(number)) => write!(f, " service_revision={number}")?,
            (None, None) => {}
        }

        write!(f, " id={request_id}")?;
        if let Some(task) = &self.task_id {
            write!(f, " task={task}")?;
        }
        match &self.error {
            Some(error) => write!(f, " error={error:?}"),
            None => Ok(()),
        }
    }
}

/// A line of a request log. It is stored as JSON, except for the notices of the log's writer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum RequestLine {
    /// A request.
    Request(LoggedRequest),
    /// Stands for the requests that have exceeded a limit since the previous such line.
    Dropped {
        /// Their number.
        dropped: u64,
    },
    /// Reports that lines were lost, as on a full disk.
    Notice {
        /// The text.
        notice: String,
    },
}

impl RequestLine {
    /// Decodes a stored line.
    #[must_use]
    pub fn parse(line: &[u8]) -> Self {
        let notice = |_| Self::Notice { notice: String::from_utf8_lossy(line).into_owned() };
        // Most lines are requests. An untagged enum would first decode them into a generic tree.
        let request = serde_json::from_slice(line).map(Self::Request);
        request.or_else(|_| serde_json::from_slice(line)).unwrap_or_else(notice)
    }
}

/// Error returned for a malformed entry of [`RequestFilter::statuses`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid status {0:?}: expected a code such as 404, or a class such as 5xx")]
pub struct StatusError(String);

/// Returns the status codes that `text` selects.
///
/// # Errors
///
/// Fails unless `text` is a code from 100 to 599, or a class from `1xx` to `5xx`.
pub fn parse_status(text: &str) -> Result<RangeInclusive<u16>, StatusError> {
    let digit = |byte: &u8| u16::from(byte - b'0');
    match text.as_bytes() {
        [class @ b'1'..=b'5', b'x' | b'X', b'x' | b'X'] => {
            Ok(digit(class) * 100..=digit(class) * 100 + 99)
        }
        [class @ b'1'..=b'5', tens @ b'0'..=b'9', ones @ b'0'..=b'9'] => {
            let code = digit(class) * 100 + digit(tens) * 10 + digit(ones);
            Ok(code..=code)
        }
        _ => Err(StatusError(text.chars().take(32).collect())),
    }
}

/// A validated [`RequestFilter`].
#[derive(Debug, Clone)]
pub struct RequestSelector {
    /// Never empty.
    statuses: Vec<RangeInclusive<u16>>,
    slower_than: Option<Duration>,
}

impl RequestSelector {
    /// Validates `filter`.
    ///
    /// # Errors
    ///
    /// Fails if a status is malformed.
    pub fn new(filter: &RequestFilter) -> Result<Self, StatusError> {
        let statuses = filter.statuses.iter().map(|text| parse_status(text));
        let mut statuses = statuses.collect::<Result<Vec<_>, _>>()?;
        if statuses.is_empty() {
            statuses.push(0..=u16::MAX);
        }
        Ok(Self { statuses, slower_than: filter.slower_than.as_ref().map(std_duration) })
    }

    /// Returns whether `request` is selected.
    #[must_use]
    pub fn matches(&self, request: RequestOutcome) -> bool {
        let is_slower = |limit: Duration| request.latency_ms > limit.as_secs_f64() * 1000.0;
        self.statuses.iter().any(|range| range.contains(&request.status))
            && self.slower_than.is_none_or(is_slower)
    }

    /// Returns whether requests of `class` can be selected.
    #[must_use]
    pub fn includes(&self, class: RequestClass) -> bool {
        let has_errors = self.statuses.iter().any(|range| range.end() >= SERVER_ERRORS.start());
        let has_others = self.statuses.iter().any(|range| range.start() < SERVER_ERRORS.start());
        match class {
            RequestClass::Failed => has_errors,
            RequestClass::Slow => has_others,
            RequestClass::Other => {
                has_others && self.slower_than.is_none_or(|limit| limit < SLOW_LATENCY)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::RequestClass::{Failed, Other, Slow};
    use super::*;
    use crate::api::time::proto_duration;

    #[test]
    fn errors_and_slow_requests_are_kept_but_no_waiting_stream() {
        for (status, millis, is_stream, class) in [
            (200, 1000, false, Other),
            (404, 5, false, Other),
            (200, 1001, false, Slow),
            (499, 30_000, false, Slow),
            (200, 70_000, true, Other),
            (500, 0, false, Failed),
            (504, 60_000, true, Failed),
        ] {
            let latency = Duration::from_millis(millis);
            assert_eq!(RequestClass::of(status, latency, || is_stream), class, "{status} {millis}");
        }
    }

    #[test]
    fn status_is_a_code_or_a_class() {
        assert_eq!(
            ["5xx", "4XX", "404"].map(parse_status),
            [500..=599, 400..=499, 404..=404].map(Ok)
        );
        for text in ["", "5", "50x", "6xx", "099", "5000", "+50", "error"] {
            assert!(parse_status(text).is_err(), "{text}");
        }
    }

    #[test]
    fn filter_needs_any_status_and_the_latency() {
        let requests = [(200, 600.0), (200, 1500.0), (404, 3.0), (502, 3.0), (504, 60_000.0)];
        for (statuses, millis, selected, classes) in [
            ("", None, &[200, 200, 404, 502, 504][..], &[Failed, Slow, Other][..]),
            ("5xx", None, &[502, 504], &[Failed]),
            ("5xx", Some(1000), &[504], &[Failed]),
            ("404 502", None, &[404, 502], &[Failed, Slow, Other]),
            ("2xx", Some(500), &[200, 200], &[Slow, Other]),
            ("", Some(1000), &[200, 504], &[Failed, Slow]),
        ] {
            let filter = RequestFilter {
                statuses: statuses.split_whitespace().map(str::to_owned).collect(),
                slower_than: millis.map(|millis| proto_duration(Duration::from_millis(millis))),
            };
            let selector = RequestSelector::new(&filter).unwrap();
            let found = requests.into_iter().filter(|&(status, latency_ms)| {
                selector.matches(RequestOutcome { status, latency_ms })
            });
            assert_eq!(Vec::from_iter(found.map(|(status, _)| status)), selected, "{filter:?}");
            let included = RequestClass::ALL.into_iter().filter(|class| selector.includes(*class));
            assert_eq!(Vec::from_iter(included), classes, "{filter:?}");
        }
    }

    #[test]
    fn lines_are_requests_counts_or_notices() {
        let stored = br#"{"request_id":"a1","method":"GET","host":"shop.lan","path":"/cart",
            "status":500,"latency_ms":12.3,"task_id":"t","service_revision":2,"later":true}"#;
        let RequestLine::Request(mut request) = RequestLine::parse(stored) else { panic!() };
        assert_eq!(
            request.to_string(),
            "500 GET shop.lan/cart 12ms service_revision=2 id=a1 task=t"
        );
        request.stack_revision = Some(7);
        assert_eq!(request.to_string(), "500 GET shop.lan/cart 12ms stack_revision=7 id=a1 task=t");

        let outcome = RequestOutcome { status: 500, latency_ms: 12.3 };
        let lines: [&[u8]; 3] = [stored, br#"{"dropped":3}"#, b"lost"];
        assert_eq!(lines.map(RequestOutcome::parse), [Some(outcome), None, None]);

        assert_eq!(RequestLine::parse(br#"{"dropped":3}"#), RequestLine::Dropped { dropped: 3 });
        assert_eq!(RequestLine::parse(b"lost"), RequestLine::Notice { notice: "lost".to_owned() });
    }
}
