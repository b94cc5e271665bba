//! A service's history of 31 days, for the screenshots of the charts.

use std::time::SystemTime;

use prost::Message as _;
use shoal_proto::Timestamp;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{GetUsageHistoryResponse, RequestCounts, ResourceUsage, UsagePoint};

const HOUR_SECONDS: i64 = 3600;
const MEMORY_LIMIT_MIB: u32 = 512;

/// Returns the file in which a node would have archived those days.
pub(super) fn archive() -> Vec<u8> {
    let current_hour = timestamp(SystemTime::now()).seconds / HOUR_SECONDS;
    let points = (1..=31 * 24).rev().map(|hours_ago| {
        let seconds = (current_hour - i64::from(hours_ago)) * HOUR_SECONDS;
        UsagePoint { time: Some(Timestamp { seconds, nanos: 0 }), ..measurements(hours_ago) }
    });
    GetUsageHistoryResponse { points: points.collect(), ..Default::default() }.encode_to_vec()
}

/// Follows a daily rhythm, with a leak on five days and a slow view on three.
fn measurements(hours_ago: u32) -> UsagePoint {
    let load = 4 + (hours_ago % 24).abs_diff(12);
    let is_slow = (3..6).contains(&(hours_ago / 24));
    let is_leaking = (12..17).contains(&(hours_ago / 24));
    let peak_mib = if is_leaking { MEMORY_LIMIT_MIB - 30 * (hours_ago % 12) } else { 130 + load };
    let oom_kills = u32::from(peak_mib == MEMORY_LIMIT_MIB);

    let shares = [0, 100, 500, 300, 80, 20, 0, 0, if is_slow { 50 } else { 0 }];
    let latency_buckets = shares.map(|share: u32| u64::from(share * load));
    let requests = RequestCounts {
        total: latency_buckets.iter().sum(),
        client_errors: u64::from(20 * load),
        server_errors: u64::from(40 * oom_kills),
        latency_buckets: latency_buckets.into(),
    };
    UsagePoint {
        usage: Some(ResourceUsage { cpu_cores: f64::from(load) / 30.0, ..Default::default() }),
        requests: Some(requests),
        peak_memory_bytes: u64::from(peak_mib) << 20,
        memory_limit_bytes: u64::from(MEMORY_LIMIT_MIB) << 20,
        oom_kills,
        ..Default::default()
    }
}
