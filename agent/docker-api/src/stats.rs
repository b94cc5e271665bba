//! A container's resource usage and processes.

use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use jiff::tz::TimeZone;
use serde_json::{Value, json};
use shoal_docker::api_json::Rule::{NullIfEmpty, OmitEmpty};
use shoal_docker::api_json::{Rules, encode};
use shoal_docker::text::rfc3339;
use shoal_docker::top;
use shoal_proto::v1;
use shoal_proto::v1::GetContainerCountersResponse as Counters;

use crate::Api;
use crate::error::{ApiError, Result};
use crate::request::Query;
use crate::response::{Json, json_lines};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// The fields are those that dockerd reports with cgroup v2.
const RULES: Rules<'_> = &[
    ("", OmitEmpty, "networks"),
    ("pids_stats", OmitEmpty, "current limit"),
    ("cpu_stats", OmitEmpty, "system_cpu_usage online_cpus"),
    ("precpu_stats", OmitEmpty, "system_cpu_usage online_cpus"),
    ("blkio_stats", NullIfEmpty, "io_serviced_recursive io_queue_recursive io_merged_recursive"),
    ("blkio_stats", NullIfEmpty, "io_service_time_recursive io_wait_time_recursive"),
    ("blkio_stats", NullIfEmpty, "io_time_recursive sectors_recursive"),
];

pub(crate) fn routes() -> Router<Api> {
    Router::new()
        .route("/containers/{id}/stats", get(stats))
        .route("/containers/{id}/top", get(processes))
}

async fn stats(
    State(mut api): State<Api>,
    Path(name): Path<String>,
    query: Query,
) -> Result<Response> {
    let (container, _) = api.container(&name).await?;
    let mut previous = Counters::default();
    let mut current = sample(&mut api, &container.id).await?;
    if !query.flag_or("stream", true) {
        // Clients compute the CPU percentage from two samples.
        if !query.flag("one-shot") && current.time.is_some() {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            (previous, current) = (current, sample(&mut api, &container.id).await?);
        }
        return Ok(Json(document(&container, &previous, &current)).into_response());
    }

    Ok(json_lines(async_stream::stream! {
        loop {
            yield Ok(document(&container, &previous, &current));
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            // The stream ends when the container is removed.
            let Ok(next) = sample(&mut api, &container.id).await else { return };
            (previous, current) = (current, next);
        }
    }))
}

async fn sample(api: &mut Api, container: &str) -> Result<Counters> {
    let request = v1::GetContainerCountersRequest { container: container.to_owned() };
    Ok(api.client.containers.get_container_counters(request).await?.into_inner())
}

fn document(container: &v1::ContainerSummary, previous: &Counters, current: &Counters) -> Value {
    let time = |sample: &Counters| {
        sample.time.as_ref().map_or_else(|| "0001-01-01T00:00:00Z".to_owned(), rfc3339)
    };
    // The host's traffic is not the container's.
    let has_own_network = container.network_mode != "host";
    let networks = current.interfaces.iter().filter(|_| has_own_network);
    let networks = networks.map(|(name, io)| (name.clone(), traffic(io)));
    let document = json!({
        "id": shoal_proto::docker_id(&container.id),
        "name": format!("/{}", shoal_docker::status::docker_name(container)),
        "read": time(current),
        "preread": time(previous),
        "pids_stats": { "current": current.pids, "limit": current.pids_limit },
        "blkio_stats": { "io_service_bytes_recursive": current.time.map(|_| block_io(current)) },
        "num_procs": 0,
        "storage_stats": {},
        "cpu_stats": cpu(current),
        "precpu_stats": cpu(previous),
        "memory_stats": current.time.map_or(json!({}), |_| memory(current)),
        "networks": networks.collect::<Value>(),
    });
    encode(document, RULES)
}

fn traffic(io: &v1::IoCounters) -> Value {
    let [received, sent] = [io.input_packets, io.output_packets].map(Option::unwrap_or_default);
    json!({
        "rx_bytes": io.input_bytes,
        "rx_packets": received.transferred,
        "rx_errors": received.errors,
        "rx_dropped": received.dropped,
        "tx_bytes": io.output_bytes,
        "tx_packets": sent.transferred,
        "tx_errors": sent.errors,
        "tx_dropped": sent.dropped,
    })
}

fn cpu(sample: &Counters) -> Value {
    json!({
        "cpu_usage": {
            "total_usage": sample.cpu_nanos,
            "usage_in_kernelmode": sample.kernel_cpu_nanos,
            "usage_in_usermode": sample.cpu_nanos.saturating_sub(sample.kernel_cpu_nanos),
        },
        "system_cpu_usage": sample.host_cpu_nanos,
        "online_cpus": sample.host_cpus,
        "throttling_data": {
            "periods": sample.periods,
            "throttled_periods": sample.throttled_periods,
            "throttled_time": sample.throttled_nanos,
        },
    })
}

/// Uses the counter names of both cgroup versions, because some clients know only one.
fn memory(sample: &Counters) -> Value {
    json!({
        "usage": sample.memory_bytes.saturating_add(sample.inactive_file_bytes),
        "limit": sample.memory_limit_bytes,
        "stats": {
            "anon": sample.anonymous_bytes,
            "rss": sample.anonymous_bytes,
            "total_rss": sample.anonymous_bytes,
            "file": sample.file_bytes,
            "cache": sample.file_bytes,
            "total_cache": sample.file_bytes,
            "inactive_file": sample.inactive_file_bytes,
            "total_inactive_file": sample.inactive_file_bytes,
        },
    })
}

fn block_io(sample: &Counters) -> Value {
    let entries = sample.devices.iter().filter_map(|(device, io)| {
        let (major, minor) = device.split_once(':')?;
        let (major, minor): (u32, u32) = (major.parse().ok()?, minor.parse().ok()?);
        let entry = |op: &str, value: u64| json!({ "major": major, "minor": minor, "op": op, "value": value });
        Some([entry("read", io.input_bytes), entry("write", io.output_bytes)])
    });
    entries.flatten().collect()
}

async fn processes(
    State(mut api): State<Api>,
    Path(container): Path<String>,
    query: Query,
) -> Result<Json<Value>> {
    let columns = top::columns(&query.string("ps_args")).map_err(ApiError::bad_request)?;
    let listed = api.client.containers.top_container(v1::ContainerRequest { container }).await?;
    let zone = TimeZone::system();
    let rows = listed.get_ref().processes.iter().map(|process| {
        let fields = top::fields(process, &zone).to_json();
        columns.iter().map(|(field, _)| fields[*field].clone()).collect::<Value>()
    });
    let titles: Value = columns.iter().map(|(_, title)| *title).collect();
    Ok(Json(json!({ "Titles": titles, "Processes": rows.collect::<Value>() })))
}
