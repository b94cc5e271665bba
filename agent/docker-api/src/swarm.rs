//! Swarm endpoints. The native calls behind them succeed only on managers.

mod cluster;
mod logged_tasks;
mod nodes;
mod payloads;
mod service_writes;
mod services;
mod settings;
mod tasks;

use std::collections::BTreeMap;

use axum::Router;
use axum::routing::{get, post};
use shoal_docker::request::choice;
use shoal_proto::v1::{Meta, PayloadKind};
use tonic::{Code, Status};

pub(crate) use self::cluster::{events, info};
use crate::Api;
use crate::error::{ApiError, Result};
use crate::request::Query;

type Labels = BTreeMap<String, String>;

pub(crate) fn routes() -> Router<Api> {
    settings::routes()
        .route("/nodes", get(nodes::list))
        .route("/nodes/{id}", get(nodes::inspect).delete(nodes::remove))
        .route("/nodes/{id}/update", post(nodes::update))
        .route("/services", get(services::list))
        .route("/services/create", post(service_writes::create))
        .route("/services/{id}", get(services::inspect).delete(service_writes::remove))
        .route("/services/{id}/update", post(service_writes::update))
        .route("/services/{id}/logs", get(tasks::service_logs))
        .route("/tasks", get(tasks::list))
        .route("/tasks/{id}", get(tasks::inspect))
        .route("/tasks/{id}/logs", get(tasks::logs))
        .merge(payloads::routes(PayloadKind::Secret))
        .merge(payloads::routes(PayloadKind::Config))
}

/// Returns the `version` parameter of an update, if it is the version in `meta`.
fn current_version(query: &Query, meta: Option<Meta>) -> Result<u64> {
    let version = given_version(query)?;
    if version == meta.unwrap_or_default().version { Ok(version) } else { Err(out_of_sequence()) }
}

/// Returns the `version` parameter of an update. It is never 0, for which the leader checks nothing.
fn given_version(query: &Query) -> Result<u64> {
    match query.parse::<u64>("version")? {
        None => Err(ApiError::bad_request("invalid version: pass the object's Version.Index")),
        Some(0) => Err(out_of_sequence()),
        Some(version) => Ok(version),
    }
}

/// Returns Docker's error for a stale version, on which clients retry.
fn out_of_sequence() -> ApiError {
    ApiError::internal("rpc error: code = Unknown desc = update out of sequence")
}

fn update_error(status: Status) -> ApiError {
    if status.code() == Code::Aborted { out_of_sequence() } else { status.into() }
}

/// Returns the names of the labels that `new` lacks.
fn removed_labels(old: Labels, new: &Labels) -> Vec<String> {
    old.into_keys().filter(|name| !new.contains_key(name)).collect()
}
