//! The metrics that each node exports about itself.

use std::fmt;
use std::time::SystemTime;

use prometheus_client::encoding::NoLabelSet;
use prometheus_client::metrics::MetricType;
use shoal_engine::Node;
use shoal_engine::usage::{HostSample, Sample};
use shoal_ingress::proxy::{LATENCY_BUCKETS, RouteStats};
use shoal_manager::raft::Raft;
use shoal_network::DnsCounters;
use shoal_proto::api::time::timestamp;

use super::page::Page;
use super::{ApiCalls, containers};
use crate::cluster::managers::SessionCounters;

const STATUS_CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];

/// The inputs of one scrape.
pub(super) struct NodeSnapshot {
    pub(super) node: Node,
    pub(super) sample: Sample,
    pub(super) dns: Option<DnsCounters>,
    pub(super) routes: Vec<RouteStats>,
    pub(super) api_calls: ApiCalls,
    pub(super) sessions: SessionCounters,
    pub(super) certificate_expiry: Option<SystemTime>,
    pub(super) raft: Option<Raft>,
}

impl NodeSnapshot {
    pub(super) fn write(&self, page: &mut Page<'_>) -> fmt::Result {
        let id = self.node.id.to_string();
        let labels = [("node_id", id.as_str()), ("version", env!("CARGO_PKG_VERSION"))];
        page.series("shoal_node_info", "Identity of the agent. Always 1.", [(labels, 1.0)])?;
        if let Some(expiry) = self.certificate_expiry {
            let name = "shoal_node_certificate_expiry_timestamp_seconds";
            page.value(
                name,
                "Expiry of the node's certificate.",
                timestamp(expiry).seconds as f64,
            )?;
        }

        host(page, &self.sample.host)?;
        containers::write(page, &self.sample.containers)?;
        let volumes = self.sample.volumes.iter();
        let sizes = volumes.map(|volume| ([("volume", &volume.name)], volume.bytes as f64));
        page.series("shoal_volume_size_bytes", "Size of a named volume's files.", sizes)?;

        self.api_calls.write(page)?;
        sessions(page, &self.sessions)?;
        pulls(page, &self.node)?;
        log_shipping(page, &self.node)?;
        ingress(page, &self.routes)?;
        self.dns.iter().try_for_each(|counters| dns(page, counters))?;
        self.raft.iter().try_for_each(|member| raft(page, member))
    }
}

fn host(page: &mut Page<'_>, host: &HostSample) -> fmt::Result {
    page.value("shoal_node_cpu_usage_seconds_total", "CPU time used.", host.cpu_seconds)?;
    for (name, help, value) in [
        ("machine_cpu_cores", "Online CPUs.", u64::from(host.cpus)),
        ("machine_memory_bytes", "Total memory.", host.memory_total_bytes),
        ("shoal_node_memory_available_bytes", "Available memory.", host.memory_available_bytes),
        ("shoal_node_disk_read_bytes_total", "Bytes read from disks.", host.read_bytes),
        ("shoal_node_disk_written_bytes_total", "Bytes written to disks.", host.written_bytes),
        ("shoal_node_disk_size_bytes", "Size of the data filesystem.", host.disk_total_bytes),
        ("shoal_node_disk_available_bytes", "Free space for data.", host.disk_available_bytes),
    ] {
        page.value(name, help, value as f64)?;
    }

    let interfaces =
        host.interfaces.iter().map(|interface| ([("interface", &interface.name)], interface));
    let received =
        interfaces.clone().map(|(labels, interface)| (labels, interface.received_bytes as f64));
    page.series("shoal_node_network_receive_bytes_total", "Bytes received.", received)?;
    let sent = interfaces.map(|(labels, interface)| (labels, interface.sent_bytes as f64));
    page.series("shoal_node_network_transmit_bytes_total", "Bytes sent.", sent)
}

fn sessions(page: &mut Page<'_>, counters: &SessionCounters) -> fmt::Result {
    let starts = [("full", counters.full.get()), ("resumed", counters.resumed.get())];
    let starts = starts.map(|(start, count)| ([("start", start)], count as f64));
    page.series("shoal_sessions_total", "Sessions opened with a leader.", starts)?;
    let bytes = counters.assignment_bytes.get() as f64;
    page.value("shoal_session_assignment_bytes_total", "Bytes of assignments received.", bytes)
}

fn pulls(page: &mut Page<'_>, node: &Node) -> fmt::Result {
    let pulls = node.images.pull_metrics();
    let help = "Duration of successful image pulls.";
    page.metric("shoal_image_pull_duration_seconds", help, &pulls.durations)?;
    page.metric("shoal_image_pull_failures_total", "Failed image pulls.", &pulls.failures)
}

fn dns(page: &mut Page<'_>, dns: &DnsCounters) -> fmt::Result {
    let results = [
        ("local", dns.local),
        ("forwarded", dns.forwarded),
        ("failed", dns.failed),
        ("rate_limited", dns.rate_limited),
    ];
    let results = results.map(|(result, count)| ([("result", result)], count as f64));
    page.series("shoal_dns_queries_total", "DNS queries from containers.", results)
}

fn log_shipping(page: &mut Page<'_>, node: &Node) -> fmt::Result {
    let counters = node.log_shipper.counters();
    let drivers = counters.iter().map(|(driver, counters)| ([("driver", *driver)], counters));
    let shipped = drivers.clone().map(|(labels, counters)| (labels, counters.shipped as f64));
    page.series("shoal_log_lines_shipped_total", "Log lines sent to a collector.", shipped)?;
    let dropped = drivers.clone().map(|(labels, counters)| (labels, counters.dropped as f64));
    page.series(
        "shoal_log_lines_dropped_total",
        "Log lines that may not have been shipped.",
        dropped,
    )?;
    let failures = drivers.map(|(labels, counters)| (labels, counters.failures as f64));
    page.series("shoal_log_delivery_failures_total", "Failed attempts to ship logs.", failures)
}

fn ingress(page: &mut Page<'_>, routes: &[RouteStats]) -> fmt::Result {
    let responses = routes.iter().flat_map(|route| {
        let classes = STATUS_CLASSES.into_iter().zip(route.responses);
        classes.map(move |(class, count)| ((route_labels(route), [("code", class)]), count as f64))
    });
    page.series("shoal_ingress_requests_total", "HTTP responses by status class.", responses)?;

    let name = "shoal_ingress_request_duration_seconds";
    let help = "Latency of HTTP responses.";
    let mut family = page.family(name, help, MetricType::Histogram)?;
    for route in routes {
        let bounds = LATENCY_BUCKETS.into_iter().chain([f64::INFINITY]);
        let buckets: Vec<(f64, u64)> = bounds.zip(route.latency_buckets).collect();
        let sum = route.latency_sum.as_secs_f64();
        let count = route.latency_buckets.iter().sum();
        let labels = route_labels(route);
        family
            .encode_family(&labels)?
            .encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
    }
    Ok(())
}

fn route_labels(route: &RouteStats) -> [(&'static str, &String); 3] {
    [("host", &route.host), ("path", &route.path), ("service", &route.service)]
}

fn raft(page: &mut Page<'_>, raft: &Raft) -> fmt::Result {
    let status = raft.status();
    for (name, help, value) in [
        ("shoal_raft_term", "Current Raft term.", status.term),
        ("shoal_raft_applied_index", "Index of the last applied entry.", status.applied),
        ("shoal_raft_has_leader", "1 if this manager knows a leader.", (status.leader != 0).into()),
        ("shoal_raft_is_leader", "1 if this manager is the leader.", raft.is_leader().into()),
        ("shoal_raft_voters", "Voting managers.", raft.members().voters.len() as u64),
        ("shoal_raft_log_writes_total", "Synchronous writes to the log.", status.log_writes),
    ] {
        page.value(name, help, value as f64)?;
    }
    let help = "Time from a proposal by this manager until it is applied.";
    page.metric("shoal_raft_commit_duration_seconds", help, raft.commit_durations())
}
