//! Keeps deploys and rollbacks from undoing a secret rotation by accident.

use std::sync::Arc;

use shoal_proto::api::consequence::Consent;
use shoal_proto::v1::{ConsequenceKind, PayloadKind, SecretChoice, ServiceSpec, StackSpec};

use super::DeployError;
use crate::secrets_configs::references_mut;
use crate::store::{Payload, Stack, Store};

/// Makes a project's `spec` keep the secrets that were rotated by hand. Returns a note for each.
///
/// This is a three-way comparison of the project's value, the cluster's value, and the value that
/// the project last supplied.
///
/// # Errors
/// Fails if both values have changed, unless `choice` selects one.
pub fn keep_rotated_secrets(
    store: &Store,
    spec: &mut StackSpec,
    choice: SecretChoice,
) -> Result<Vec<String>, DeployError> {
    spec.project_secrets.clear();
    let Some(stack) = store.stack_by_name(&spec.name) else { return Ok(Vec::new()) };
    spec.project_secrets.clone_from(&stack.spec.project_secrets);
    spec.project_secrets
        .retain(|name, _| store.newest_payload(PayloadKind::Secret, name).is_some());

    let mut notes = Vec::new();
    let mut conflicts = Vec::new();
    for declared in &mut spec.payloads {
        let current =
            declared.own_secret().and_then(|name| store.newest_payload(PayloadKind::Secret, name));
        let Some(current) = current.filter(|secret| secret.stack == Some(stack.id)) else {
            continue;
        };
        let name = &current.spec.name;
        let Some(base_id) = last_supplied(store, stack, name) else { continue };

        let base = version(store, base_id).map(|base| &*base.data);
        let undoes_rotation = base != Some(&*current.data) && *current.data != *declared.data;
        if undoes_rotation && !declared.keep_data && choice != SecretChoice::Replace {
            let project_is_unchanged = base == Some(&declared.data);
            if choice != SecretChoice::Keep && !project_is_unchanged {
                conflicts.push(name.clone());
            }
            declared.keep_data = true;
            notes.push(format!(
                "keeping secret {name}, which was rotated by hand; to use the project's value, \
                 overwrite rotated secrets when you deploy (--overwrite-secrets)"
            ));
        }

        match declared.keep_data {
            true => spec.project_secrets.insert(name.clone(), base_id.clone()),
            false => spec.project_secrets.remove(name),
        };
    }

    match conflicts.is_empty() {
        true => Ok(notes),
        false => Err(DeployError::RotatedSecrets { names: conflicts }),
    }
}

/// Returns the ID of the version of a secret that the stack's project last supplied.
fn last_supplied<'a>(store: &'a Store, stack: &'a Stack, name: &str) -> Option<&'a String> {
    // Without a record, the latest revision has the project's value.
    stack.spec.project_secrets.get(name).or_else(|| {
        let latest = store.stack_revisions(stack.id).next_back()?;
        let mut payloads = latest.snapshot.payloads.iter();
        Some(&payloads.find(|payload| payload.own_secret() == Some(name))?.key)
    })
}

fn version<'a>(store: &'a Store, id: &str) -> Option<&'a Arc<Payload>> {
    store.payload(id.parse().ok()?)
}

/// Checks that the user has decided about the secrets that a rollback to `revision` would change.
///
/// # Errors
/// Fails if there are such secrets and no `choice`.
pub fn check_secret_rollback(
    names: Vec<String>,
    revision: u64,
    choice: SecretChoice,
) -> Result<(), DeployError> {
    match choice == SecretChoice::Unspecified && !names.is_empty() {
        true => Err(DeployError::RevertedSecrets { names, revision }),
        false => Ok(()),
    }
}

impl DeployError {
    /// Returns whether this refuses a rollback only for variables, whose reversal `consent` accepts.
    #[must_use]
    pub fn is_answered_by(&self, consent: Consent) -> bool {
        let Self::RevertedSecrets { names, .. } = self else { return false };
        consent.covers(ConsequenceKind::RevertedVariable)
            && names.iter().all(|name| name.starts_with("${"))
    }
}

/// Gives `restored` the secret values that the service has in `current`, or else the latest values.
/// Returns the names of the secrets for which that makes a difference.
pub(super) fn keep_service_secrets(
    store: &Store,
    mut current: ServiceSpec,
    restored: &mut ServiceSpec,
) -> Vec<String> {
    let mut names = Vec::new();
    for used in references_mut(restored).filter(|used| used.kind() == PayloadKind::Secret) {
        let now = references_mut(&mut current)
            .find(|reference| (reference.kind, &reference.name) == (used.kind, &used.name));
        let now = now.and_then(|now| version(store, &now.payload_id));
        if let Some(now) = now.or_else(|| store.newest_payload(PayloadKind::Secret, &used.name))
            && version(store, &used.payload_id).is_some_and(|old| old.data != now.data)
        {
            used.payload_id = now.id.to_string();
            names.push(used.name.clone());
        }
    }

    names.sort();
    names.dedup();
    names
}
