//! Container logs, and the log format that service logs share.

use axum::Router;
use axum::extract::{Path, State};
use axum::response::Response;
use axum::routing::get;
use futures_util::{Stream, StreamExt as _};
use shoal_proto::Timestamp;
use shoal_proto::api::log_batch::call_batched;
use shoal_proto::v1::{
    ContainerLogsRequest, ContainerSpec, LogBatch, LogEntry, LogSource, LogStream,
};
use tonic::Status;

use crate::Api;
use crate::error::{ApiError, Result};
use crate::request::Query;
use crate::response::{Channel, Framing, byte_stream};

/// Bytes that a frame adds to a line: a header and a newline.
const FRAME_OVERHEAD: usize = 9;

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

    /// Streams log entries, with one chunk per batch. `details` returns the attributes of a line's
    /// source as `KEY=VALUE,...`.
    pub(crate) fn respond(
        self,
        framing: Framing,
        entries: impl Stream<Item = Result<LogEntry, Status>> + Send + 'static,
        details: impl Fn(&LogSource) -> String + Send + 'static,
    ) -> Response {
        let chunks = entries.filter_map(move |entry| {
            let failure =
                |text: &str| framing.encode(Channel::Error, format!("{text}\n").as_bytes());
            let chunk = match entry {
                Ok(entry) if entry.error.is_empty() => {
                    self.frames(framing, &entry.into_batch(), &details)
                }
                Ok(entry) => failure(&entry.error),
                Err(status) => failure(status.message()),
            };
            std::future::ready((!chunk.is_empty()).then_some(Ok(chunk)))
        });
        byte_stream(framing.content_type(), chunks)
    }

    /// Encodes a frame for each wanted line. Clients take each frame for one message.
    fn frames(
        &self,
        framing: Framing,
        batch: &LogBatch,
        details: &impl Fn(&LogSource) -> String,
    ) -> Vec<u8> {
        let mut frames = Vec::with_capacity(batch.text.len() + FRAME_OVERHEAD * batch.ends.len());
        for line in batch.lines() {
            let channel = match line.source.stream() {
                LogStream::Stdout if self.stdout => Channel::Stdout,
                LogStream::Stderr if self.stderr => Channel::Stderr,
                _ => continue,
            };

            let mut prefix = String::new();
            if self.timestamps {
                let Timestamp { seconds, nanos } = line.timestamp();
                prefix =
                    format!("{:.9} ", jiff::Timestamp::new(seconds, nanos).unwrap_or_default());
            }
            if self.details {
                prefix = format!("{prefix}{} ", details(line.source));
            }
            let newline: &[u8] = if line.source.partial { b"" } else { b"\n" };
            framing.append(channel, &[prefix.as_bytes(), line.text, newline], &mut frames);
        }
        frames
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
    let container = container.id;
    let request =
        ContainerLogsRequest { container, follow, tail, since, until, ..Default::default() };
    let client = api.client.containers.clone();
    let entries = call_batched(move |batched| {
        let mut client = client.clone();
        let request = ContainerLogsRequest { batched, ..request.clone() };
        async move { client.container_logs(request).await }
    });
    let entries = entries.await?.into_inner();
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
