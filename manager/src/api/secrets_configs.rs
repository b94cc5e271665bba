//! Control API handlers for secrets and configs. Secret data is write-only.

use std::collections::BTreeSet;

use shoal_core::secrets_configs::{self, PayloadError, PayloadUpdate};
use shoal_core::store::{Payload, Store};
use shoal_proto::v1::{
    CreatePayloadRequest, CreatePayloadResponse, ErrorReason, GetPayloadRequest,
    GetPayloadResponse, PayloadKind, PayloadSummary, RemovePayloadRequest, RemovePayloadResponse,
    UpdatePayloadRequest, UpdatePayloadResponse,
};
use shoal_proto::{StackId, StatusExt};
use tonic::Status;

use super::Api;

pub(super) fn to_status(error: PayloadError) -> Status {
    let message = error.to_string();
    match error {
        PayloadError::Name { .. }
        | PayloadError::Empty { .. }
        | PayloadError::TooLarge { .. }
        | PayloadError::Template { .. }
        | PayloadError::Login { .. }
        | PayloadError::Label { .. } => Status::invalid_argument(message),
        PayloadError::AlreadyExists { kind, name } => Status::already_exists(message).with_object(
            ErrorReason::NameInUse,
            &kind.to_string(),
            &name,
        ),
        PayloadError::Missing { kind, name } => {
            Status::not_found(message).with_object(ErrorReason::NotFound, &kind.to_string(), &name)
        }
        PayloadError::InUse { kind, name, .. } => Status::failed_precondition(message).with_object(
            ErrorReason::InUse,
            &kind.to_string(),
            &name,
        ),
    }
}

fn without_data(payload: &Payload) -> shoal_proto::v1::Payload {
    (&Payload { data: [].into(), ..payload.clone() }).into()
}

fn summary(store: &Store, newest: &Payload) -> PayloadSummary {
    let (kind, name) = (newest.kind(), &newest.spec.name);
    // A tag's data is just a digest, which is short and not secret.
    let shown = match kind {
        PayloadKind::Tag => newest.into(),
        _ => without_data(newest),
    };
    PayloadSummary {
        payload: Some(shown),
        size: newest.data.len() as u64,
        services: secrets_configs::users(store, kind, name),
        versions: store.payload_versions(kind, name).count() as u64,
    }
}

fn names(store: &Store, kind: PayloadKind, stack: Option<StackId>) -> BTreeSet<&str> {
    let payloads = store.payloads().filter(|payload| payload.kind() == kind);
    let wanted = payloads.filter(|payload| stack.is_none() || payload.stack == stack);
    wanted.map(|payload| payload.spec.name.as_str()).collect()
}

pub(super) fn list(store: &Store, kind: PayloadKind) -> Vec<PayloadSummary> {
    let names = names(store, kind, None).into_iter();
    let newest = names.filter_map(|name| store.newest_payload(kind, name));
    newest.map(|newest| summary(store, newest)).collect()
}

pub(super) fn get(
    store: &Store,
    request: &GetPayloadRequest,
) -> Result<GetPayloadResponse, Status> {
    let newest =
        secrets_configs::find(store, request.kind(), &request.payload).map_err(to_status)?;
    let shown = match newest.kind() {
        PayloadKind::Config => (&**newest).into(),
        _ => without_data(newest),
    };
    Ok(GetPayloadResponse { payload: Some(shown), summary: Some(summary(store, newest)) })
}

/// Returns the names of a stack's secrets and configs.
pub(super) fn stack_payload_names(store: &Store, stack: StackId) -> (Vec<String>, Vec<String>) {
    let of = |kind| names(store, kind, Some(stack)).into_iter().map(str::to_owned).collect();
    (of(PayloadKind::Secret), of(PayloadKind::Config))
}

impl Api {
    pub(super) async fn handle_create_payload(
        &self,
        request: CreatePayloadRequest,
    ) -> Result<CreatePayloadResponse, Status> {
        let CreatePayloadRequest { spec, data } = request;
        let spec = spec.ok_or_else(|| Status::invalid_argument("the request has no spec"))?;
        let (id, store) = self
            .change(|store, context, changes| {
                secrets_configs::create(store, spec.clone(), &data, context, changes)
                    .map_err(to_status)
            })
            .await?;
        let payload = store.payload(id).map(|payload| without_data(payload));
        Ok(CreatePayloadResponse { payload })
    }

    pub(super) async fn handle_update_payload(
        &self,
        request: UpdatePayloadRequest,
    ) -> Result<UpdatePayloadResponse, Status> {
        let (kind, name) = (request.kind(), request.payload);
        let update = PayloadUpdate {
            data: request.data,
            add_labels: request.add_labels,
            remove_labels: request.remove_labels,
        };
        let ((id, services), store) = self
            .change(|store, context, changes| {
                secrets_configs::update(store, kind, &name, &update, context, changes)
                    .map_err(to_status)
            })
            .await?;
        let payload = store.payload(id).map(|payload| without_data(payload));
        Ok(UpdatePayloadResponse { payload, services })
    }

    pub(super) async fn handle_remove_payload(
        &self,
        request: RemovePayloadRequest,
    ) -> Result<RemovePayloadResponse, Status> {
        let (name, _) = self
            .change(|store, _, changes| {
                secrets_configs::remove(store, request.kind(), &request.payload, changes)
                    .map_err(to_status)
            })
            .await?;
        Ok(RemovePayloadResponse { name })
    }
}
