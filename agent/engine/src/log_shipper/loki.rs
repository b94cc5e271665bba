//! The `loki` driver: the JSON form of Loki's push API, with the labels of Grafana's Docker plugin.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::Duration;

use reqwest::redirect::Policy;
use reqwest::{Proxy, StatusCode};
use shoal_proto::spec::log::{LogConfigError, TagContext, loki_labels};
use shoal_proto::units::duration;

use super::LogSource;
use super::collector::{Batch, Format, Line, ShipError, tls_config};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
const DEFAULT_EXTERNAL_LABELS: &str = "container_name={{.Name}}";
/// Stream labels and the container labels that they are copied from.
const COPIED_LABELS: [(&str, &str); 4] = [
    ("swarm_stack", "com.docker.stack.namespace"),
    ("swarm_service", "com.docker.swarm.service.name"),
    ("compose_project", "com.docker.compose.project"),
    ("compose_service", "com.docker.compose.service"),
];

/// Returns the labels of a container's streams, except for `source`.
pub(super) fn labels(
    container: &TagContext,
    options: &BTreeMap<String, String>,
    mut labels: BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, LogConfigError> {
    labels.insert("host".to_owned(), container.node.clone());
    let external = options.get("loki-external-labels").map(String::as_str);
    labels.extend(loki_labels(external.unwrap_or(DEFAULT_EXTERNAL_LABELS), container)?);
    for (name, label) in COPIED_LABELS {
        labels.extend(container.labels.get(label).map(|value| (name.to_owned(), value.clone())));
    }
    Ok(labels.into_iter().map(|(name, value)| (label_name(&name), value)).collect())
}

/// Converts a name to the syntax of Prometheus labels. Loki rejects a stream with any other.
fn label_name(name: &str) -> String {
    let prefix = if name.starts_with(|c: char| c.is_ascii_digit()) { "_" } else { "" };
    format!("{prefix}{}", name.replace(|c: char| !c.is_ascii_alphanumeric(), "_"))
}

/// Encodes push requests. Each run of lines from stdout or stderr becomes one stream object.
pub(super) struct Push {
    labels: BTreeMap<String, String>,
    /// Whether the previous line came from stderr.
    was_stderr: bool,
    /// The time of the previous line, and the number of lines before it with the same time.
    previous: (Duration, u128),
}

impl Push {
    pub(super) fn new(source: &LogSource) -> Self {
        Self { labels: source.fields.clone(), was_stderr: false, previous: Default::default() }
    }
}

impl Format for Push {
    fn max_line(&self) -> usize {
        128 << 10
    }

    fn encode(&mut self, line: &Line<'_>, batch: &mut Batch) -> io::Result<()> {
        let out = &mut batch.bytes;
        if out.is_empty() || self.was_stderr != line.is_stderr {
            self.was_stderr = line.is_stderr;
            self.labels.insert("source".to_owned(), line.stream().to_owned());
            let before = if out.is_empty() { r#"{"streams":["# } else { "]}," };
            let labels = serde_json::to_string(&self.labels)?;
            write!(out, r#"{before}{{"stream":{labels},"values":["#)?;
        } else {
            out.push(b',');
        }
        // Lines that were written together share a time, but Loki orders and deduplicates by it.
        let (time, repeats) = self.previous;
        self.previous = (line.time, if time == line.time { repeats + 1 } else { 0 });
        let nanos = line.time.as_nanos() + self.previous.1;
        Ok(serde_json::to_writer(out, &(nanos.to_string(), line.text))?)
    }

    fn finish(&mut self, batch: &mut Batch) -> io::Result<()> {
        batch.bytes.write_all(b"]}]}")
    }
}

pub(super) struct Client {
    http: reqwest::Client,
    url: String,
    tenant: Option<String>,
}

impl Client {
    pub(super) fn new(source: &LogSource) -> Result<Self, ShipError> {
        let timeout = duration::parse(source.option("loki-timeout")).unwrap_or(DEFAULT_TIMEOUT);
        let names = ["ca-file", "cert-file", "key-file", "insecure-skip-verify"];
        let builder = reqwest::Client::builder().timeout(timeout).redirect(Policy::none());
        let builder = builder.use_preconfigured_tls(tls_config(source, names)?);
        let builder = match source.option("loki-proxy-url") {
            "" => builder.no_proxy(),
            proxy => builder.proxy(Proxy::all(proxy)?),
        };
        // The legacy endpoint has another JSON format, and every server also has the current one.
        let url = source.option("loki-url").replace("/api/prom/push", "/loki/api/v1/push");
        let tenant = source.options.get("loki-tenant-id").cloned();
        Ok(Self { http: builder.build()?, url, tenant })
    }

    /// Posts a batch. Returns the number of its lines if Loki will never accept all of them, or else
    /// 0. With status 400, Loki has still stored the valid lines.
    pub(super) async fn push(&self, batch: Batch) -> Result<u64, ShipError> {
        let mut request = self.http.post(&self.url).header("content-type", "application/json");
        if let Some(tenant) = &self.tenant {
            request = request.header("x-scope-orgid", tenant);
        }
        let sent = request.body(batch.bytes).send().await;
        let mut response = sent.map_err(reqwest::Error::without_url)?;
        match response.status() {
            status if status.is_success() => Ok(0),
            StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE => {
                let body = response.chunk().await.ok().flatten().unwrap_or_default();
                let reason = String::from_utf8_lossy(&body[..body.len().min(256)]);
                tracing::warn!(?reason, up_to = batch.lines, "Loki rejected log lines");
                Ok(batch.lines)
            }
            status => Err(ShipError::Status(status)),
        }
    }
}
