//! Converts specs to and from Docker's JSON, for both `ctl inspect` and the Docker API.
//!
//! Both directions of a field are in the same file. A container setting is one row of a table (see
//! `field.rs`). Clients edit what they inspect and send it back, so a view must show every setting
//! that a request can set. `tests.rs` checks that for every field of the specs.

pub mod container;
mod field;
pub(crate) mod healthcheck;
pub mod mount;
pub mod service;
#[cfg(test)]
mod tests;

use std::time::Duration;

use serde::Deserialize;
use shoal_proto::api::time::proto_duration;
use shoal_proto::{ProtoDuration, v1};

use crate::Value;
use crate::request::Result;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Ulimit {
    name: String,
    soft: i64,
    hard: i64,
}

fn read_ulimits(limits: Vec<Ulimit>) -> Result<Vec<v1::Ulimit>> {
    let ulimit = |Ulimit { name, soft, hard }| v1::Ulimit { name, soft, hard };
    Ok(limits.into_iter().map(ulimit).collect())
}

/// Converts an OOM score adjustment, of which 0 keeps that of the node.
fn read_oom_score(score: i32) -> Result<Option<i32>> {
    Ok(Some(score).filter(|score| *score != 0))
}

/// Converts nanoseconds, of which 0 selects the default.
fn duration(nanoseconds: u64) -> Option<ProtoDuration> {
    (nanoseconds > 0).then(|| proto_duration(Duration::from_nanos(nanoseconds)))
}

/// Converts a duration to nanoseconds, as Go represents it, or 0 if it is unset.
fn nanoseconds(duration: Option<&ProtoDuration>) -> i64 {
    duration.map_or(0, |duration| {
        duration.seconds.saturating_mul(1_000_000_000).saturating_add(duration.nanos.into())
    })
}

/// Shows a value unless it is empty, like Go's `omitempty`.
fn optional(value: impl Into<Value>) -> Value {
    value.into().or_omitted()
}

/// Shows a list unless it is empty.
fn list<T: Into<Value>>(items: impl IntoIterator<Item = T>) -> Value {
    Value::list_or_null(items.into_iter().collect::<Vec<T>>()).or_omitted()
}

/// Omits a struct whose fields are all empty.
fn unless_empty(value: Value) -> Value {
    match &value {
        Value::Struct(fields) if !fields.iter().any(|(_, field)| field.is_true()) => Value::OMITTED,
        _ => value,
    }
}
