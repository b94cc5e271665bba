//! Task endpoints, and the logs of tasks and services.

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use futures_util::Stream;
use serde_json::Value;
use shoal_docker::filter::{Filter, passes_filters};
use shoal_docker::{api_json, status};
use shoal_proto::api::log_batch::call_batched;
use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    self, ListTasksRequest, LogEntry, LogSource, LogsRequest, Service, Task, TaskSpec, TaskState,
};
use tonic::{Status, Streaming};

use super::{logged_tasks, nodes, services};
use crate::Api;
use crate::error::{ApiError, Result};
use crate::logs::LogOptions;
use crate::request::Query;
use crate::response::{Framing, Json};

/// The undocumented filter with which the CLI follows the convergence of a service.
const UP_TO_DATE: &str = "_up-to-date";
const FILTERS: [&str; 8] =
    ["id", "name", "label", "service", "node", "desired-state", "runtime", UP_TO_DATE];

fn values(filters: &[Filter], key: &str) -> Vec<String> {
    filters.iter().filter(|filter| filter.key == key).map(|filter| filter.value.clone()).collect()
}

pub(super) async fn list(State(mut api): State<Api>, query: Query) -> Result<Json<Value>> {
    let mut filters = query.filters(&FILTERS)?;
    let mut service = None;
    for filter in &mut filters {
        if filter.key == "node" {
            filter.value = nodes::find(&mut api, filter.value.clone()).await?.id;
        } else if filter.key == "service" {
            let found = services::find(&mut api, &filter.value).await?;
            filter.value.clone_from(&found.id);
            service = Some(found);
        }
    }

    // The request takes one value per key. With several values, only `matches` below filters.
    let single_value =
        |key| <[String; 1]>::try_from(values(&filters, key)).map(|[only]| only).unwrap_or_default();
    let request = ListTasksRequest {
        service: single_value("service"),
        node: single_value("node"),
        id_prefix: single_value("id"),
        labels: values(&filters, "label"),
        ..Default::default()
    };
    let service = service.filter(|service| service.id == request.service);

    let mut tasks = api.client.list(request).await?;
    tasks.retain(|task| passes_filters(&filters, |filter| matches(task, filter)));
    if filters.iter().any(|filter| filter.key == UP_TO_DATE) {
        let service = service.ok_or_else(|| {
            ApiError::bad_request(format!("invalid filter: {UP_TO_DATE} requires one service"))
        })?;
        tasks = tasks.into_iter().filter_map(|task| for_progress(&service, task)).collect();
    }

    let networks = api.client.list(v1::ListNetworksRequest::default()).await?;
    Ok(Json(tasks.iter().map(|task| api_json::task(task, &networks)).collect()))
}

fn matches(task: &Task, Filter { key, value }: &Filter) -> bool {
    match *key {
        "id" => task.id.starts_with(value),
        "name" => format!("{}.{}", status::name_of(task), task.id).starts_with(value),
        "service" => task.service_id == *value,
        "node" => task.node_id == *value,
        "desired-state" => status::desired(task).to_string().eq_ignore_ascii_case(value),
        "runtime" => value == "container",
        _ => true,
    }
}

/// Returns `task` as the CLI's progress display needs it, if it counts toward convergence.
fn for_progress(service: &Service, mut task: Task) -> Option<Task> {
    match service.spec.as_ref()?.mode.and_then(|mode| mode.mode) {
        // The CLI uses a job's slot as a zero-based array index.
        Some(Mode::ReplicatedJob(job)) => {
            task.slot = task.slot.checked_sub(1).filter(|slot| *slot < job.total_completions)?;
        }
        // The CLI waits for every node that has a task, even for a drained node.
        Some(Mode::Global(_)) if task.desired_state() > TaskState::Running => return None,
        _ => {}
    }
    (task.spec_version == service.spec_version).then_some(task)
}

async fn find(api: &mut Api, id: &str) -> Result<Task> {
    let request = ListTasksRequest { id_prefix: id.to_owned(), page_size: 2, ..Default::default() };
    let mut tasks = api.client.control.list_tasks(request).await?.into_inner().tasks;
    if tasks.len() > 1 {
        return Err(ApiError::bad_request(format!("task {id} is ambiguous; use a longer prefix")));
    }
    tasks.pop().ok_or_else(|| ApiError::not_found("task", id))
}

pub(super) async fn inspect(
    State(mut api): State<Api>,
    Path(id): Path<String>,
) -> Result<Json<Value>> {
    let task = match find(&mut api, &id).await {
        Err(error) if error.status == StatusCode::NOT_FOUND => logged_tasks::find(&id).ok_or(error),
        found => found,
    }?;
    let networks = api.client.list(v1::ListNetworksRequest::default()).await?;
    Ok(Json(api_json::task(&task, &networks)))
}

pub(super) async fn logs(
    State(mut api): State<Api>,
    Path(id): Path<String>,
    query: Query,
) -> Result<Response> {
    let task = find(&mut api, &id).await?;
    let request = LogsRequest { task: task.id, ..Default::default() };
    stream_logs(api, &query, request, task.service_id, task.spec).await
}

pub(super) async fn service_logs(
    State(mut api): State<Api>,
    Path(id): Path<String>,
    query: Query,
) -> Result<Response> {
    let service = services::find(&mut api, &id).await?;
    let request = LogsRequest { service: service.id.clone(), ..Default::default() };
    stream_logs(api, &query, request, service.id, service.spec.and_then(|spec| spec.task)).await
}

async fn stream_logs(
    api: Api,
    query: &Query,
    request: LogsRequest,
    service_id: String,
    spec: Option<TaskSpec>,
) -> Result<Response> {
    let options = LogOptions::parse(query)?;
    let LogOptions { follow, tail, since, until, .. } = options;
    let client = api.client.control.clone();
    let entries = call_batched(move |batched| {
        let mut client = client.clone();
        let options = v1::LogOptions { follow, tail, since, until, batched, ..Default::default() };
        let request = LogsRequest { options: Some(options), ..request.clone() };
        async move { client.logs(request).await }
    });
    let entries = errors_last(entries.await?.into_inner());

    let tty = spec.and_then(|spec| spec.container).is_some_and(|container| container.tty);
    Ok(options.respond(Framing::for_tty(tty), entries, move |source: &LogSource| {
        logged_tasks::remember(&service_id, source);
        format!(
            "com.docker.swarm.node.id={},com.docker.swarm.service.id={service_id},\
             com.docker.swarm.task.id={}",
            source.node_id, source.task_id
        )
    }))
}

/// Reports an unreachable node after the logs of the other nodes, because clients stop at an error.
fn errors_last(entries: Streaming<LogEntry>) -> impl Stream<Item = Result<LogEntry, Status>> {
    async_stream::stream! {
        let mut failure = None;
        for await entry in entries {
            match entry {
                Ok(entry) if !entry.error.is_empty() => failure = Some(entry),
                entry => yield entry,
            }
        }
        if let Some(entry) = failure {
            yield Ok(entry);
        }
    }
}
