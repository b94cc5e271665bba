//! Applies the review of consequences to requests, and reports a refusal to the client.

use std::sync::{Arc, OnceLock};

use http::Request;
use shoal_core::consequence::{self, Call, ConsentRequired, ImageVolumes, Verdict};
use shoal_core::image::missing;
use shoal_core::rules::origin::Origin;
use shoal_core::store::{Changes, Store};
use shoal_proto::api::consequence::{ACCEPT_KEY, Consent, UnknownKind};
use shoal_proto::api::operation::WAIT_KEY;
use shoal_proto::v1::UserRole;
use shoal_rpc::client::Presence;
use shoal_rpc::method::Method;
use tonic::Status;

use super::Api;
use super::stack_admission::VolumeWrites;
use super::turns::{Basis, Ticket};
use crate::raft::ProposeError;

/// The RPC that a user has called, and the consequences that the user accepts.
#[derive(Debug, Clone, Default)]
pub(super) struct Intent {
    pub(super) call: Call,
    pub(super) consent: Consent,
    /// The host paths whose data a deploy leaves behind, as its client has found.
    pub(super) abandoned_paths: Vec<String>,
    /// Set if the client repeats the call while it waits for another operation.
    pub(super) ticket: Option<Ticket>,
    /// The ticket under which a deploy has kept its place since its admission, or an empty string.
    pub(super) admission_ticket: String,
    /// Set for a deploy whose client is about to change volumes.
    pub(super) volume_writes: Option<VolumeWrites>,
    /// Set if the call outlives its client.
    pub(super) presence: Option<Presence>,
    /// The spec that belongs to the request's version, once an attempt has seen that version.
    pub(super) basis: Arc<OnceLock<Basis>>,
    /// Whether only admins may call the RPC.
    pub(super) needs_admin: bool,
    /// Whether the RPC ends an operation. It never waits, even if it starts services again.
    pub(super) is_cancel: bool,
}

impl Intent {
    /// Reads the intent from a request's path and metadata. Fails for malformed metadata.
    pub(super) fn of<T>(request: &Request<T>) -> Result<Self, Status> {
        let method = request.uri().path().rsplit('/').next().unwrap_or_default();
        let values = request.headers().get_all(ACCEPT_KEY).iter();
        let lists: Vec<_> = values.map(|value| String::from_utf8_lossy(value.as_bytes())).collect();
        let consent = lists.join(",").parse().map_err(|error: UnknownKind| {
            Status::invalid_argument(format!("invalid {ACCEPT_KEY}: {error}"))
        })?;
        let role = Method::lookup(request.uri().path()).map(|method| method.role);

        Ok(Self {
            call: Call::of(method),
            consent,
            abandoned_paths: Vec::new(),
            ticket: ticket(request)?,
            admission_ticket: String::new(),
            volume_writes: None,
            presence: request.extensions().get::<Presence>().cloned(),
            basis: Arc::default(),
            needs_admin: role.is_ok_and(|role| role == UserRole::Admin),
            is_cancel: matches!(method, "CancelOperation" | "CancelVolumeOperation"),
        })
    }
}

fn ticket<T>(request: &Request<T>) -> Result<Option<Ticket>, Status> {
    let Some(value) = request.headers().get(WAIT_KEY) else { return Ok(None) };
    let ticket = value.to_str().ok().and_then(Ticket::parse);
    ticket.map(Some).ok_or_else(|| {
        Status::invalid_argument(format!(
            "invalid {WAIT_KEY} value {value:?}: expected 12 hexadecimal digits, a comma and a \
             number of seconds"
        ))
    })
}

impl Api {
    /// Returns a handle whose changes are reviewed with `intent`.
    pub(super) fn with_intent(&self, intent: Intent) -> Self {
        Self { intent, ..self.clone() }
    }

    /// Finds and judges the consequences of `changes`, which the user is permitted to make. Fails
    /// for a rollback to a missing image, which no consent can make work.
    pub(super) fn review(
        &self,
        store: &Store,
        changes: &Changes,
        images: Option<&ImageVolumes>,
    ) -> Result<Verdict, Status> {
        let Intent { call, consent, abandoned_paths, .. } = &self.intent;
        if matches!(call.origin, Origin::Rollback | Origin::AutomaticRollback) {
            let is_missing = |image| self.shared.dispatcher.is_image_missing(store, image);
            missing::check_changes(store, changes, &is_missing)
                .map_err(|error| Status::failed_precondition(error.to_string()))?;
        }

        let deployer = self.user.as_ref().filter(|user| !user.is_admin());
        let request = consequence::Request {
            origin: call.origin,
            named_as: None,
            consent: *consent,
            images,
            abandoned_paths,
            restored_sources: &[],
            access: deployer.map(|user| &user.access),
        };
        consequence::review(store, changes, request)
            .map_err(|conflict| ProposeError::Conflict(conflict).into())
    }

    /// Converts missing consent to a status that names the command of this call.
    pub(super) fn refusal(&self, required: &ConsentRequired) -> Status {
        required.to_status(self.intent.call.command)
    }
}
