//! Describes the builder and its cache, for `docker buildx ls`, `inspect`, `du` and `prune`.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{system_time, timestamp};
use shoal_proto::spec::platform::Platform;
use shoal_proto::v1::{BuildCacheEntry, ListBuildCacheRequest, PruneBuildCacheRequest};
use shoal_rpc::client::Client;
use tonic::Status;

use super::messages::worker::{
    DiskUsageRequest, DiskUsageResponse, InfoResponse, ListWorkersResponse, PruneRequest,
    UsageRecord, Version, Worker,
};
use super::unsupported;
use crate::build::{CACHE_TYPES, cache_kind};
use crate::images::short_digest;

/// The address that buildx substitutes for `host-gateway`. The real address depends on the step's
/// network, so this dummy address (RFC 7600) is translated back.
pub(super) const HOST_GATEWAY: &str = "192.0.0.8";
/// The BuildKit release in the Docker version that Shoal reports. Clients compare it.
const BUILDKIT_VERSION: &str = "v0.23.1";

pub(super) fn list() -> ListWorkersResponse {
    let labels = [
        ("executor", "shoal"),
        // Without this label, buildx refuses several platforms, image archives and cache exports.
        ("snapshotter", "overlayfs"),
        ("moby.host-gateway-ip", HOST_GATEWAY),
    ];
    let labels = labels
        .map(|(key, value)| (format!("org.mobyproject.buildkit.worker.{key}"), value.to_owned()));
    let platforms = vec![Platform::host().into()];
    let worker = Worker { id: "shoal".to_owned(), labels: labels.into(), platforms };
    ListWorkersResponse { workers: vec![worker] }
}

pub(super) fn info() -> InfoResponse {
    let version = Version { package: "shoal".to_owned(), version: BUILDKIT_VERSION.to_owned() };
    InfoResponse { version: Some(version) }
}

pub(super) async fn disk_usage(
    mut client: Client,
    request: DiskUsageRequest,
) -> Result<DiskUsageResponse, Status> {
    let kind = selected_kind(&request.filters)?;
    let mut records = records(&mut client, &kind).await?;
    if let Some(cutoff) = cutoff(request.min_age_nanos) {
        records.retain(|record| record.last_used_at.is_none_or(|used| system_time(&used) < cutoff));
    }
    Ok(DiskUsageResponse { records })
}

/// Prunes the cache, and returns the removed entries.
pub(super) async fn prune(
    mut client: Client,
    request: PruneRequest,
) -> Result<Vec<UsageRecord>, Status> {
    let kind = selected_kind(&request.filters)?;
    if request.min_free_space > 0 {
        return Err(unsupported("--min-free-space", "use --max-used-space"));
    }
    let before = records(&mut client, &kind).await?;
    let request = PruneBuildCacheRequest {
        kind,
        all: request.all,
        until: cutoff(request.keep_nanos).map(timestamp),
        keep_bytes: request.reserved_space.max(request.max_used_space).try_into().unwrap_or(0),
    };
    let removed = client.builds.prune_build_cache(request).await?.into_inner().removed;
    // The list has the short IDs of steps.
    let mut before: BTreeMap<_, _> =
        before.into_iter().map(|record| (short_digest(&record.id), record)).collect();
    Ok(removed.iter().filter_map(|id| before.remove(&short_digest(id))).collect())
}

fn selected_kind(filters: &[String]) -> Result<String, Status> {
    let mut types = Vec::new();
    for filter in filters.iter().filter(|filter| !filter.is_empty()) {
        let refusal = || unsupported(&format!("the filter {filter}"), "filter by type or until");
        types.push(filter.strip_prefix("type==").ok_or_else(refusal)?.to_owned());
    }
    cache_kind(&types).map_err(|error| Status::invalid_argument(error.message))
}

fn cutoff(age_nanos: i64) -> Option<SystemTime> {
    (age_nanos > 0).then(|| SystemTime::now() - Duration::from_nanos(age_nanos.unsigned_abs()))
}

async fn records(client: &mut Client, kind: &str) -> Result<Vec<UsageRecord>, Status> {
    let listed = client.builds.list_build_cache(ListBuildCacheRequest {}).await?;
    let entries = listed.into_inner().entries.into_iter();
    Ok(entries.filter(|entry| kind.is_empty() || entry.kind == kind).map(record).collect())
}

fn record(entry: BuildCacheEntry) -> UsageRecord {
    let known = CACHE_TYPES.iter().find(|(_, kind)| *kind == entry.kind);
    let record_type = known.map_or("regular", |(name, _)| *name);
    UsageRecord {
        id: entry.id,
        mutable: entry.kind != "step",
        in_use: entry.in_use,
        size: entry.size_bytes as i64,
        created_at: entry.created_at,
        last_used_at: entry.used_at,
        usage_count: entry.uses as i64,
        description: entry.description,
        record_type: record_type.to_owned(),
    }
}
