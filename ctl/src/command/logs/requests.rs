//! Selects and formats the lines of `--requests`.

use std::time::Duration;

use clap::Args;
use serde::Serialize;
use shoal_docker::text::sanitize_json;
use shoal_proto::api::log_batch::LogLine;
use shoal_proto::api::request_log::{
    RequestClass, RequestLine, RequestSelector, StatusError, parse_status,
};
use shoal_proto::api::time::proto_duration;
use shoal_proto::units::duration;
use shoal_proto::v1::{LogSource, RequestFilter};

use super::printer::{TaskLabel, task_label};
use crate::ui::{output, time};

/// The note for a read that has found nothing, or that asks for requests which may not be logged.
pub(super) const KEPT_REQUESTS: &str =
    "unless a route has access_log, only requests with status 5xx or slower than 1s are kept";

/// The options that select requests.
#[derive(Debug, Args)]
pub(super) struct RequestArgs {
    /// Show HTTP requests instead of output: those with status 5xx or slower than 1s, and all of a
    /// route with access_log; --tail counts per service and node
    #[arg(long, conflicts_with = "details")]
    requests: bool,
    /// Show only requests with one of these statuses (e.g. "5xx,404"); implies --requests
    #[arg(long, value_delimiter = ',', value_parser = status, conflicts_with = "details")]
    status: Vec<String>,
    /// Show only requests that took longer than this (e.g. "2s"); implies --requests
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, conflicts_with = "details")]
    slower: Option<Duration>,
}

impl RequestArgs {
    /// Returns the filter, if requests are to be shown.
    pub(super) fn filter(&self) -> Option<RequestFilter> {
        let slower_than = self.slower.map(proto_duration);
        let filter = RequestFilter { statuses: self.status.clone(), slower_than };
        (self.requests || filter != RequestFilter::default()).then_some(filter)
    }

    /// Returns whether `--status` or `--slower` selects requests that are not kept by default.
    pub(super) fn needs_access_log(&self) -> bool {
        let filter = self.filter().filter(|filter| *filter != RequestFilter::default());
        let selector = filter.and_then(|filter| RequestSelector::new(&filter).ok());
        selector.is_some_and(|selector| selector.includes(RequestClass::Other))
    }
}

fn status(text: &str) -> Result<String, StatusError> {
    parse_status(text).map(|_| text.to_owned())
}

/// A formatted line, without a newline. It has no control characters, except for its label's color.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Formatted {
    Output(String),
    /// A line for stderr.
    Note(String),
    /// The number of requests that were not logged.
    Dropped(u64),
}

#[derive(Serialize)]
struct JsonLine<'a> {
    time: String,
    service: &'a str,
    node_id: &'a str,
    #[serde(flatten)]
    line: RequestLine,
}

/// Formats a line of a request log as a JSON object.
pub(super) fn json(line: LogLine<'_>) -> serde_json::Result<Formatted> {
    let object = serde_json::to_string(&JsonLine {
        time: time::rfc3339_fixed(&line.timestamp()),
        service: &line.source.service_name,
        node_id: &line.source.node_id,
        line: RequestLine::parse(line.text),
    })?;
    Ok(Formatted::Output(sanitize_json(&object)))
}

/// Formats a line of a request log as text. A request always has its time.
pub(super) fn text(line: LogLine<'_>, label: TaskLabel, has_color: bool) -> Formatted {
    let time = time::rfc3339_fixed(&line.timestamp());
    let service_name = line.source.service_name.clone();
    let note = |text: &str| {
        Formatted::Note(output::sanitize(format_args!("{service_name}: {time} {text}")))
    };
    let request = match RequestLine::parse(line.text) {
        RequestLine::Request(request) => request,
        RequestLine::Dropped { dropped } => return Formatted::Dropped(dropped),
        RequestLine::Notice { notice } => return note(&notice),
    };

    let task = LogSource {
        task_id: request.task_id.clone().unwrap_or_default(),
        slot: request.slot.unwrap_or_default(),
        service_name,
        ..LogSource::default()
    };
    let prefix = match label {
        TaskLabel::Hidden => String::new(),
        _ if task.task_id.is_empty() => task_label(&task, TaskLabel::Name, has_color),
        _ => task_label(&task, label, has_color),
    };
    Formatted::Output(format!("{prefix}{time} {}", output::sanitize(request)))
}

#[cfg(test)]
mod tests {
    use super::Formatted::{Note, Output};
    use super::*;

    const TIME: &str = "1970-01-01T00:00:00.000000000Z";
    const REQUEST: &str = r#""request_id":"a1","method":"GET","host":"shop.lan","status":503"#;

    fn source() -> LogSource {
        LogSource { service_name: "web".to_owned(), node_id: "n".to_owned(), ..Default::default() }
    }

    #[test]
    fn filter_beyond_errors_and_slow_requests_needs_the_access_log() {
        for (status, millis, expected) in [
            (None, None, false),
            (Some("5xx"), Some(200), false),
            (Some("404"), Some(1000), false),
            (Some("404"), None, true),
            (None, Some(200), true),
        ] {
            let args = RequestArgs {
                requests: true,
                status: Vec::from_iter(status.map(str::to_owned)),
                slower: millis.map(Duration::from_millis),
            };
            assert_eq!(args.needs_access_log(), expected, "{args:?}");
        }
    }

    #[test]
    fn requests_name_their_task_and_stay_text() {
        for (stored, expected) in [
            (
                format!(r#"{{{REQUEST},"path":"/","latency_ms":2.0,"task_id":"t","slot":2}}"#),
                Output(format!("web.2 | {TIME} 503 GET shop.lan/ 2ms id=a1 task=t")),
            ),
            (
                format!(r#"{{{REQUEST},"path":"/\u001b[31m\n","latency_ms":2.0}}"#),
                Output(format!(r"web | {TIME} 503 GET shop.lan/\u{{1b}}[31m\n 2ms id=a1")),
            ),
            (r#"{"dropped":5}"#.to_owned(), Formatted::Dropped(5)),
            ("lost\x07".to_owned(), Note(format!(r"web: {TIME} lost\u{{7}}"))),
        ] {
            let line = LogLine { source: &source(), time: 0, text: stored.as_bytes() };
            assert_eq!(text(line, TaskLabel::Name, false), expected);
        }
    }

    #[test]
    fn json_has_the_fields_of_the_line_beside_its_origin() {
        let line = LogLine { source: &source(), time: 0, text: br#"{"dropped":5}"# };
        let expected = format!(r#"{{"time":"{TIME}","service":"web","node_id":"n","dropped":5}}"#);
        assert_eq!(json(line).unwrap(), Output(expected));
    }
}
