//! Streams the node's events and, on a manager, the cluster's.

use std::time::SystemTime;

use axum::extract::State;
use axum::response::Response;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, stream};
use shoal_docker::event;
use shoal_proto::api::time::{system_time, timestamp};
use shoal_proto::spec::image_name;
use shoal_proto::v1::{HistoryEntry, WatchHistoryRequest};

use crate::Api;
use crate::error::{ApiError, Result};
use crate::request::Query;
use crate::response::json_lines;

pub(super) async fn events(State(mut api): State<Api>, query: Query) -> Result<Response> {
    let filters = query.filters_with(event::parse_filter)?;
    let since = query.time("since")?;
    let until = query.time("until")?;
    if since.zip(until).is_some_and(|(since, until)| system_time(&since) > system_time(&until)) {
        return Err(ApiError::bad_request("`since` cannot be after `until`"));
    }

    // As in Docker, `until` alone includes past events.
    let since = since.or(until.map(|_| Default::default()));
    let request = WatchHistoryRequest { since, until, after: 0 };
    let now = SystemTime::now();
    let local = api.client.containers.watch_node(request).await?.into_inner();
    let mut entries =
        local.filter_map(|entry| std::future::ready(entry.ok().map(with_docker_ids))).boxed();
    if !event::selects_only_containers(&filters) {
        // The cluster's stream opens after the response has started, and must not miss anything.
        let request = WatchHistoryRequest { since: since.or(Some(timestamp(now))), ..request };
        let cluster = crate::swarm::events(&api, request);
        entries = match until.is_some_and(|until| system_time(&until) <= now) {
            true => merge_by_time(entries, cluster),
            false => stream::select(entries, cluster).boxed(),
        };
    }

    entries = entries
        .filter(move |entry| std::future::ready(event::matches_filters(&filters, entry)))
        .boxed();
    Ok(json_lines(entries.map(|entry| Ok(event::document(&entry).to_json()))))
}

fn with_docker_ids(mut entry: HistoryEntry) -> HistoryEntry {
    // Docker identifies the image of a transfer by its reference.
    if entry.kind == "image" && matches!(entry.action.as_str(), "pull" | "push") {
        entry.id = image_name::with_default_tag(&entry.name);
        entry.name = image_name::repository(&entry.id);
    }

    let container = match entry.kind.as_str() {
        "container" => Some(&mut entry.id),
        _ => entry
            .attributes
            .iter_mut()
            .find(|attribute| attribute.name == "container")
            .map(|attribute| &mut attribute.value),
    };
    if let Some(id) = container.filter(|id| !id.is_empty()) {
        *id = shoal_proto::docker_id(id);
    }
    entry
}

/// Merges two finite, sorted streams. Collecting them would cost a copy of both event logs for each
/// client that stops reading.
fn merge_by_time(
    mut local: BoxStream<'static, HistoryEntry>,
    mut cluster: BoxStream<'static, HistoryEntry>,
) -> BoxStream<'static, HistoryEntry> {
    let time = |entry: &HistoryEntry| entry.time.as_ref().map(system_time);
    Box::pin(async_stream::stream! {
        let mut pending = cluster.next().await;
        loop {
            let next = local.next().await;
            // Emit the cluster's events that precede `next`, or all of them after the last local
            // event.
            let limit = next.as_ref().map(time);
            while let Some(earlier) =
                pending.take_if(|entry| limit.is_none_or(|at| time(entry) < at))
            {
                yield earlier;
                pending = cluster.next().await;
            }
            let Some(next) = next else { return };
            yield next;
        }
    })
}
