//! Container logs, and the log format that service logs share.

use axum::Router;
use axum::extract::{Path, State};
use axum::response::Response;
use axum::routing::get;
use futures_util::{Stream, StreamExt as _};
use shoal_proto::Timestamp;
use shoal_proto::v1::{ContainerLogsRequest, ContainerSpec, LogEntry, LogStream};
use tonic::Status;

use crate::Api;
use crate::error::{ApiError, Result};
use crate::request::Query;
use crate::response::{Channel, Framing, byte_stream};

pub(crate) fn routes() -> Router<Api> {
    Router::new().route("/containers/{id}/logs", get(container_logs))
}

/// The query parameters of a log request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LogOptions {
    pub(crate) follow: bool,
    pub(crate) tail: Option<u64>,
    pub(crate) since: Option<Timestamp>,
    pub(crate) until: Option<Timestamp>,
    stdout: bool,
    stderr: bool,
    timestamps: bool,
    details: bool,
}

impl LogOptions {
    pub(crate) fn parse(query: &Query) -> Result<Self> {
        let (stdout, stderr) = (query.flag("stdout"), query.flag("stderr"));
        if !stdout && !stderr {
            return Err(ApiError::bad_request(
                "you must choose at least one stream: stdout or stderr",
            ));
        }
        Ok(Self {
            follow: query.flag("follow"),
            // dockerd takes every other value for `all`.
            tail: query.parse("tail").ok().flatten(),
            since: query.time("since")?,
            until: query.time("until")?.filter(|until| until.seconds != 0),
            stdout,
            stderr,
            timestamps: query.flag("timestamps"),
            details: query.flag("details"),
        })
    }

    /// Streams log entries. `details` returns an entry's attributes as `KEY=VALUE,...`.
    pub(crate) fn respond(
        self,
        framing: Framing,
        entries: impl Stream<Item = Result<LogEntry, Status>> + Send + 'static,
        details: impl Fn(&LogEntry) -> String + Send + 'static,
    ) -> Response {
        let frames = entries.filter_map(move |entry| {
            let line = self.line(entry, &details);
            std::future::ready(line.map(|(channel, line)| Ok(framing.encode(channel, &line))))
        });
        byte_stream(framing.content_type(), frames)
    }

    fn line(
        &self,
        entry: Result<LogEntry, Status>,
        details: &impl Fn(&LogEntry) -> String,
    ) -> Option<(Channel, Vec<u8>)> {
        let entry = match entry {
            Ok(entry) if entry.error.is_empty() => entry,
            Ok(entry) => return Some((Channel::Error, format!("{}\n", entry.error).into_bytes())),
            Err(status) => {
                return Some((Channel::Error, format!("{}\n", status.message()).into_bytes()));
            }
        };
        let mut prefix = String::new();
        if self.timestamps {
            let Timestamp { seconds, nanos } = entry.time.unwrap_or_default();
            prefix = format!("{:.9} ", jiff::Timestamp::new(seconds, nanos).unwrap_or_default());
        }
        if self.details {
            prefix = format!("{prefix}{} ", details(&entry));
        }
        let (channel, line) = output(entry);
        let is_wanted = if channel == Channel::Stdout { self.stdout } else { self.stderr };
        is_wanted.then(|| (channel, [prefix.into_bytes(), line].concat()))
    }
}

/// Returns a log entry as the process wrote it.
pub(crate) fn output(mut entry: LogEntry) -> (Channel, Vec<u8>) {
    if !entry.partial {
        entry.line.push(b'\n');
    }
    match entry.stream() {
        LogStream::Stdout => (Channel::Stdout, entry.line),
        LogStream::Stderr => (Channel::Stderr, entry.line),
    }
}

async fn container_logs(
    State(mut api): State<Api>,
    Path(name): Path<String>,
    query: Query,
) -> Result<Response> {
    let options @ LogOptions { follow, tail, since, until, .. } = LogOptions::parse(&query)?;
    let (container, spec) = api.container(&name).await?;
    // Compose recognizes the status and falls back to attaching.
    if spec.log.as_ref().is_some_and(|driver| driver.name == "none") {
        return Err(ApiError::unsupported(
            "reading from the log driver none",
            "use another driver",
        ));
    }
    let request = ContainerLogsRequest { container: container.id, follow, tail, since, until };
    let entries = api.client.containers.container_logs(request).await?.into_inner();
    let details = details(&spec);
    Ok(options.respond(Framing::for_tty(spec.tty), entries, move |_| details.clone()))
}

/// Returns the labels and variables that the container's log options select.
fn details(spec: &ContainerSpec) -> String {
    let Some(driver) = &spec.log else { return String::new() };
    let attributes = shoal_proto::spec::log::attributes(&driver.options, &spec.labels, &spec.env);
    form_urlencoded::Serializer::new(String::new())
        .extend_pairs(attributes)
        .finish()
        .replace('&', ",")
}
