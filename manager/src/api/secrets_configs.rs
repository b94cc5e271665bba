//! Handlers for secrets, configs and registry records, which are all stored as payloads. Secret
//! data is write-only.

mod configs;
mod secrets;

use std::collections::BTreeSet;

use shoal_core::access::StackScope;
use shoal_core::secrets_configs::{self, PayloadError, PayloadUpdate};
use shoal_core::store::Store;
use shoal_core::view;
use shoal_proto::spec::label::matches_labels;
use shoal_proto::v1::{ErrorReason, PayloadKind, PayloadSpec, PayloadSummary, RemedyKind};
use shoal_proto::{StackId, StatusExt};
use tonic::Status;

use super::paging::Page;
use super::{Api, labels};

pub(super) fn to_status(error: PayloadError) -> Status {
    let message = error.to_string();
    match error {
        PayloadError::Name { .. }
        | PayloadError::Empty { .. }
        | PayloadError::TooLarge { .. }
        | PayloadError::Template { .. }
        | PayloadError::Login { .. }
        | PayloadError::Label { .. } => Status::invalid_argument(message),
        PayloadError::AlreadyExists { kind, name } => {
            let action = match kind {
                PayloadKind::Config => RemedyKind::UpdateConfig,
                _ => RemedyKind::ReplaceSecret,
            };
            Status::already_exists(message)
                .with_object(ErrorReason::NameInUse, &kind.to_string(), &name)
                .with_action(action, &name)
        }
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

/// Checks that the payload calls of the `Control` service may access `kind`.
pub(super) fn registry_kind(kind: PayloadKind) -> Result<PayloadKind, Status> {
    use PayloadKind::{Login, Manifest, RegistryUser, Tag};
    match kind {
        Login | RegistryUser | Manifest | Tag => Ok(kind),
        _ => Err(Status::invalid_argument(
            "invalid payload kind: expected LOGIN, REGISTRY_USER, MANIFEST or TAG; secrets and \
             configs have their own services",
        )
        .with_field("kind")),
    }
}

fn names(store: &Store, kind: PayloadKind, stack: StackId) -> BTreeSet<&str> {
    let payloads = store.payloads().filter(|payload| payload.kind() == kind);
    let wanted = payloads.filter(|payload| payload.stack == Some(stack));
    wanted.map(|payload| payload.spec.name.as_str()).collect()
}

/// Returns a page of the latest versions, and the next page token.
pub(super) fn list(
    store: &Store,
    visible: StackScope<'_>,
    kind: PayloadKind,
    name_prefix: &str,
    labels: &[String],
    page: &Page,
) -> (Vec<PayloadSummary>, String) {
    let wanted = store
        .newest_payloads(kind, name_prefix)
        .filter(|newest| matches_labels(&newest.spec.labels, labels, &[]))
        .filter(|newest| visible.has_payload(newest))
        .map(|newest| (newest.spec.name.clone(), newest));
    page.fill(wanted, |newest| view::payload_summary(store, newest))
}

/// Returns the names of a stack's secrets and configs.
pub(super) fn stack_payload_names(store: &Store, stack: StackId) -> (Vec<String>, Vec<String>) {
    let of = |kind| names(store, kind, stack).into_iter().map(str::to_owned).collect();
    (of(PayloadKind::Secret), of(PayloadKind::Config))
}

impl Api {
    /// Creates a payload and returns its ID.
    pub(super) async fn handle_create_payload(
        &self,
        spec: &PayloadSpec,
        data: &[u8],
    ) -> Result<String, Status> {
        let created = self.change(|store, context, changes| {
            let id = secrets_configs::create(store, spec.clone(), data, context, changes)
                .map_err(to_status)?;
            self.join_labeled_stack(store, context, changes)?;
            Ok(id)
        });
        Ok(created.await?.0.to_string())
    }

    /// Updates a payload. Returns the ID of its latest version and the services that are updated.
    pub(super) async fn handle_update_payload(
        &self,
        kind: PayloadKind,
        name: &str,
        update: &PayloadUpdate,
    ) -> Result<(String, Vec<String>), Status> {
        let updated = self.change(|store, context, changes| {
            let current = secrets_configs::find(store, kind, name).map_err(to_status)?;
            let added = &update.add_labels;
            let removed = &update.remove_labels;
            labels::check_growth("PayloadSpec.labels", &current.spec.labels, added, removed)?;
            secrets_configs::update(store, kind, name, update, context, changes).map_err(to_status)
        });
        let ((id, services), _) = updated.await?;
        Ok((id.to_string(), services))
    }

    /// Removes a payload and returns its name.
    pub(super) async fn handle_remove_payload(
        &self,
        kind: PayloadKind,
        name: &str,
    ) -> Result<String, Status> {
        self.await_removed_users(|store| {
            let found = secrets_configs::find(store, kind, name);
            found
                .map(|payload| secrets_configs::users(store, kind, &payload.spec.name))
                .unwrap_or_default()
        })
        .await;
        let removed = self.change(|store, _, changes| {
            secrets_configs::remove(store, kind, name, changes).map_err(to_status)
        });
        Ok(removed.await?.0)
    }
}
