//! The endpoints under `/swarm`: membership, join tokens, autolock and the cluster's settings.
//!
//! Every agent is a member of a cluster, so these answer like a dockerd that is in a swarm.

use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::routing::{get, post};
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use shoal_proto::api::time::proto_duration;
use shoal_proto::v1::{
    GetJoinTokenRequest, GetUnlockKeyRequest, Meta, NodeRole, UnlockRequest, UpdateClusterRequest,
};
use tonic::Code;

use super::cluster::{describe, info};
use super::current_version;
use crate::Api;
use crate::error::{ApiError, Result};
use crate::request::{Document, Query};
use crate::response::Json;

/// Replaces the join tokens for viewers, whose dashboards need the rest of the response.
const HIDDEN_TOKEN: &str = "(hidden: requires the admin role)";
/// The number of missed heartbeats after which Swarm marks a node as down.
pub(super) const MISSED_HEARTBEATS: u32 = 3;

pub(super) fn routes() -> Router<Api> {
    Router::new()
        .route("/swarm", get(inspect))
        .route("/swarm/init", post(init))
        .route("/swarm/join", post(join))
        .route("/swarm/leave", post(leave))
        .route("/swarm/unlock", post(unlock))
        .route("/swarm/unlockkey", get(unlock_key))
        .route("/swarm/update", post(update))
}

async fn inspect(State(mut api): State<Api>) -> Result<Json<Value>> {
    let mut swarm = describe(&mut api.client).await?;
    swarm["JoinTokens"] = json!({ "Worker": HIDDEN_TOKEN, "Manager": HIDDEN_TOKEN });
    for (key, role) in [("Worker", NodeRole::Worker), ("Manager", NodeRole::Manager)] {
        let request = GetJoinTokenRequest { rotate: false, role: role.into() };
        match api.client.control.get_join_token(request).await {
            Err(status) if status.code() == Code::PermissionDenied => break,
            found => swarm["JoinTokens"][key] = found?.into_inner().token.into(),
        }
    }
    Ok(Json(swarm))
}

fn already_in_swarm(advice: &str) -> ApiError {
    let message = format!("This node is already part of a swarm. {advice}");
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message)
}

async fn init(body: Document) -> Result<()> {
    body.refuse(&[("ForceNewCluster", "restart the agent with --force-new-cluster")])?;
    Err(already_in_swarm("Shoal creates it when the agent starts. Add nodes with `ctl node add`."))
}

async fn join() -> ApiError {
    already_in_swarm(
        "To join another one, run `ctl cluster join-token` on its manager and follow the instructions.",
    )
}

async fn leave(State(mut api): State<Api>, query: Query) -> ApiError {
    let advice = "remove the node with `ctl node rm` on another manager";
    if query.flag("force") || info(&mut api).await["ControlAvailable"] != true {
        return ApiError::unsupported("running a node outside a swarm", advice);
    }
    let message = format!(
        "You are attempting to leave the swarm on a node that is participating as a manager. \
         Instead, {advice}."
    );
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message)
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Unlock {
    unlock_key: String,
}

async fn unlock(State(mut api): State<Api>, Json(body): Json<Unlock>) -> Result<()> {
    if info(&mut api).await["LocalNodeState"] != "locked" {
        return Err(ApiError::conflict("swarm is not locked"));
    }
    api.client.lock.unlock(UnlockRequest { key: body.unlock_key }).await?;
    Ok(())
}

async fn unlock_key(State(mut api): State<Api>) -> Result<Json<Value>> {
    let found = api.client.control.get_unlock_key(GetUnlockKeyRequest { rotate: false }).await?;
    Ok(Json(json!({ "UnlockKey": found.into_inner().key })))
}

async fn update(State(mut api): State<Api>, query: Query, body: Document) -> Result<()> {
    let swarm = describe(&mut api.client).await?;
    let version = swarm["Version"]["Index"].as_u64().unwrap_or_default();
    // Fails if the client's update is based on another version.
    current_version(&query, Some(Meta { version, ..Meta::default() }))?;

    let mut request = UpdateClusterRequest::default();
    read_changes("Spec", &swarm["Spec"], &body.0, &mut request)?;
    let control = &mut api.client.control;
    control.update_cluster(request).await?;

    for (flag, role) in
        [("rotateWorkerToken", NodeRole::Worker), ("rotateManagerToken", NodeRole::Manager)]
    {
        if query.flag(flag) {
            control.get_join_token(GetJoinTokenRequest { rotate: true, role: role.into() }).await?;
        }
    }
    if query.flag("rotateManagerUnlockKey") {
        control.get_unlock_key(GetUnlockKeyRequest { rotate: true }).await?;
    }
    Ok(())
}

/// Adds the settings under `path` that differ between `old` and `new` to `request`. Settings that
/// `new` omits are kept.
fn read_changes(
    path: &str,
    old: &Value,
    new: &Value,
    request: &mut UpdateClusterRequest,
) -> Result<()> {
    if let Value::Object(fields) = new {
        for (key, value) in fields {
            let mut known = old.as_object().into_iter().flatten();
            let found = known.find(|(own, _)| own.eq_ignore_ascii_case(key));
            let old_value = found.map(|(_, old_value)| old_value.clone()).unwrap_or_default();
            read_changes(&format!("{path}.{key}"), &old_value, value, request)?;
        }
        return Ok(());
    }

    let is_zero = [json!(0), json!(""), json!([])].contains(new);
    // Go clients send zero for the settings that they leave unset, except for the history limit.
    let is_unset = new.is_null() || (is_zero && !path.ends_with("RetentionLimit"));
    if new == old || is_unset {
        return Ok(());
    }

    let invalid = || ApiError::bad_request(format!("invalid value for {path}"));
    let duration = || new.as_u64().map(Duration::from_nanos).ok_or_else(invalid);
    match path.to_ascii_lowercase().as_str() {
        "spec.encryptionconfig.autolockmanagers" => {
            request.autolock = Some(new.as_bool().ok_or_else(invalid)?)
        }
        "spec.caconfig.nodecertexpiry" => {
            request.certificate_validity = Some(proto_duration(duration()?))
        }
        "spec.dispatcher.heartbeatperiod" => {
            request.node_down_after = Some(proto_duration(duration()? * MISSED_HEARTBEATS));
        }
        other => {
            let advice = match other.starts_with("spec.caconfig.") {
                true => "use `ctl cluster ca rotate`",
                false => "see `ctl cluster update --help` for the cluster's settings",
            };
            return Err(ApiError::unsupported(&format!("changing {path}"), advice));
        }
    }
    Ok(())
}
