//! Secrets and configs: named, versioned data for tasks. Versions are immutable. New data creates a
//! new version, and services that use the name are updated to it. Unreferenced old versions are
//! deleted.
//!
//! Compose project files are stored the same way but named by content, so they have one version
//! per stack, which is deleted with its last user.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::PayloadId;
use shoal_proto::spec::template;
use shoal_proto::v1::{PayloadKind, PayloadReference, PayloadSpec, ServiceSpec};

use crate::clock_random::Context;
use crate::image::{registry, registry_auth};
use crate::rules::name::{NAME_RULE, is_name};
use crate::rules::{payload_version, revision};
use crate::store::{Changes, Key, Object, Payload, Store};

/// Maximum size of a secret in bytes: 500 KiB, as in Swarm.
pub const MAX_SECRET_BYTES: usize = 500 * 1024;
/// Maximum size of a config in bytes: 1,000 KiB, as in Swarm.
pub const MAX_CONFIG_BYTES: usize = 1000 * 1024;
/// Maximum size of a project file tree in bytes, including file metadata.
pub const MAX_FILES_BYTES: usize = 1000 * 1024;

/// Error returned by operations on secrets, configs and other payloads.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PayloadError {
    /// The name is invalid.
    #[error("{kind} {name:?}: {}", NAME_RULE)]
    Name {
        /// The payload kind.
        kind: PayloadKind,
        /// The invalid name.
        name: String,
    },
    /// The data is empty.
    #[error("{kind} {name} is empty; it must contain at least 1 byte")]
    Empty {
        /// The payload kind.
        kind: PayloadKind,
        /// The payload name.
        name: String,
    },
    /// The data exceeds the size limit.
    #[error("{kind} {name} is too large ({size} bytes); a {kind} is limited to {limit} bytes")]
    TooLarge {
        /// The payload kind.
        kind: PayloadKind,
        /// The payload name.
        name: String,
        /// The actual size in bytes.
        size: usize,
        /// The maximum size in bytes.
        limit: usize,
    },
    /// The data is not a valid template.
    #[error("{kind} {name}: {reason}")]
    Template {
        /// The payload kind.
        kind: PayloadKind,
        /// The payload name.
        name: String,
        /// Description of the template error.
        reason: String,
    },
    /// A payload with this name already exists.
    #[error(
        "{kind} {name} already exists; replace its data instead, which updates the services that \
         use it (\"ctl {kind} update {name} FILE\")"
    )]
    AlreadyExists {
        /// The payload kind.
        kind: PayloadKind,
        /// The payload name.
        name: String,
    },
    /// No payload has this name or ID.
    #[error("no such {kind}: {name}")]
    Missing {
        /// The payload kind.
        kind: PayloadKind,
        /// The requested name or ID.
        name: String,
    },
    /// The payload is in use by services.
    #[error("the {kind} {name} is used by {}; remove it from them first", services.join(", "))]
    InUse {
        /// The payload kind.
        kind: PayloadKind,
        /// The payload name.
        name: String,
        /// Full names of the services.
        services: Vec<String>,
    },
    /// The registry name or its credentials are invalid.
    #[error(
        "invalid login {name:?}: expected a registry name, such as registry.lan:5000, and \
         credentials for that registry"
    )]
    Login {
        /// The requested registry name.
        name: String,
    },
    /// A label has an empty name.
    #[error("invalid label {label:?}: expected name=value with a non-empty name")]
    Label {
        /// The invalid label.
        label: String,
    },
}

/// Validates a payload's name and data.
///
/// # Errors
///
/// Returns an error if the name is invalid, or the data is empty, too large or an invalid template.
pub fn check(spec: &PayloadSpec, data: &[u8]) -> Result<(), PayloadError> {
    let (kind, name) = (spec.kind(), spec.name.clone());
    let limit = match kind {
        PayloadKind::Secret => MAX_SECRET_BYTES,
        PayloadKind::Config => MAX_CONFIG_BYTES,
        PayloadKind::Files => MAX_FILES_BYTES,
        PayloadKind::Login | PayloadKind::ServiceLogin => registry_auth::MAX_AUTH_BYTES,
        PayloadKind::Manifest => registry::MAX_MANIFEST_BYTES,
        PayloadKind::RegistryUser | PayloadKind::Tag => registry::MAX_RECORD_BYTES,
    };

    let is_valid = match kind {
        PayloadKind::Login => registry_auth::is_valid_for(&name, data),
        PayloadKind::Manifest | PayloadKind::Tag => registry::is_name(kind, &name),
        _ => is_name(&name),
    };
    if !is_valid {
        return Err(match kind {
            PayloadKind::Login => PayloadError::Login { name },
            _ => PayloadError::Name { kind, name },
        });
    }

    match data.len() {
        0 => Err(PayloadError::Empty { kind, name }),
        size if size > limit => Err(PayloadError::TooLarge { kind, name, size, limit }),
        _ if spec.is_template => {
            let text =
                std::str::from_utf8(data).map_err(|_| "a template must be valid UTF-8".to_owned());
            let checked =
                text.and_then(|text| template::check(text).map_err(|error| error.to_string()));
            checked.map_err(|reason| PayloadError::Template { kind, name, reason })
        }
        _ => Ok(()),
    }
}

/// Records the creation of a payload.
///
/// # Errors
///
/// Returns an error if [`check`] fails, the name is in use or a label has no name.
pub fn create(
    store: &Store,
    spec: PayloadSpec,
    data: &[u8],
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<PayloadId, PayloadError> {
    check(&spec, data)?;
    if store.newest_payload(spec.kind(), &spec.name).is_some() {
        return Err(PayloadError::AlreadyExists { kind: spec.kind(), name: spec.name });
    }
    if spec.labels.contains_key("") {
        return Err(PayloadError::Label { label: "=".to_owned() });
    }
    Ok(payload_version::add(store, spec, data, None, context, changes))
}

/// Finds the latest version of a payload by name or by the ID of any version.
///
/// # Errors
///
/// Returns an error if no payload of that kind matches.
pub fn find<'a>(
    store: &'a Store,
    kind: PayloadKind,
    name: &str,
) -> Result<&'a Arc<Payload>, PayloadError> {
    let by_id = || {
        let payload = store.payload(name.parse().ok()?)?;
        (payload.kind() == kind).then(|| store.newest_payload(kind, &payload.spec.name)).flatten()
    };
    let missing = || PayloadError::Missing { kind, name: name.to_owned() };
    store.newest_payload(kind, name).or_else(by_id).ok_or_else(missing)
}

/// Requested changes to a payload.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PayloadUpdate {
    /// New data.
    pub data: Option<Vec<u8>>,
    /// Labels to set.
    pub add_labels: BTreeMap<String, String>,
    /// Labels to remove. Missing labels are ignored.
    pub remove_labels: Vec<String>,
}

/// Records a payload update. Returns the ID of the latest version and the full names of the
/// services that are updated to it.
///
/// # Errors
///
/// Returns an error if the payload does not exist or the update is invalid.
pub fn update(
    store: &Store,
    kind: PayloadKind,
    name: &str,
    update: &PayloadUpdate,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<(PayloadId, Vec<String>), PayloadError> {
    let newest = find(store, kind, name)?;
    let mut spec = (*newest.spec).clone();
    for (name, value) in &update.add_labels {
        if name.is_empty() {
            return Err(PayloadError::Label { label: format!("{name}={value}") });
        }
        spec.labels.insert(name.clone(), value.clone());
    }
    update.remove_labels.iter().for_each(|name| drop(spec.labels.remove(name)));

    let changed_data = update.data.as_deref().filter(|data| **data != *newest.data);
    let Some(data) = changed_data else {
        // Labels change in place, without a new version.
        if spec != *newest.spec {
            changes.update(context, Payload { spec: Arc::new(spec), ..(**newest).clone() });
        }
        return Ok((newest.id, Vec::new()));
    };

    check(&spec, data)?;
    let full_name = spec.name.clone();
    let id = payload_version::add(store, spec, data, newest.stack, context, changes);
    let updated = update_users(store, kind, &full_name, id, context, changes);
    Ok((id, updated))
}

/// Gives the services that use the payload `name` its version `id`. Returns their full names.
fn update_users(
    store: &Store,
    kind: PayloadKind,
    name: &str,
    id: PayloadId,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Vec<String> {
    let origin = format!("{kind} {name} updated");
    let mut updated = Vec::new();
    for service in store.services().filter(|service| !service.removing) {
        let mut spec = (*service.spec).clone();
        let mut is_used = false;
        for used in references_mut(&mut spec) {
            if used.kind() == kind && used.name == name {
                used.payload_id = id.to_string();
                is_used = true;
            }
        }

        if is_used {
            updated.push(service.spec.name.clone());
            revision::with_spec(store, service, spec, &origin, context)
                .put(store, context, changes);
        }
    }
    updated
}

/// Records the removal of all versions of a payload and of the old service revisions that reference
/// them. Returns the payload's full name.
///
/// # Errors
///
/// Returns an error if the payload does not exist or a service uses it.
pub fn remove(
    store: &Store,
    kind: PayloadKind,
    name: &str,
    changes: &mut Changes,
) -> Result<String, PayloadError> {
    let name = find(store, kind, name)?.spec.name.clone();
    let mut services = users(store, kind, &name);
    if kind == PayloadKind::Secret {
        services.extend(crate::backup_policy::secret_users(store, &name));
    }
    if !services.is_empty() {
        return Err(PayloadError::InUse { kind, name, services });
    }

    let versions = store.payload_versions(kind, &name);
    revision::delete_referencing(
        store,
        &versions.map(|version| Key::Payload(version.id)).collect(),
        changes,
    );
    for version in store.payload_versions(kind, &name) {
        changes.delete(&Object::Payload(Arc::clone(version)));
    }
    Ok(name)
}

/// Returns the full names of the services that need any version of the payload.
#[must_use]
pub fn users(store: &Store, kind: PayloadKind, name: &str) -> Vec<String> {
    let versions = store.payload_versions(kind, name);
    let users = versions.flat_map(|version| revision::needed_by(store, Key::Payload(version.id)));
    users.collect::<BTreeSet<_>>().into_iter().collect()
}

/// Resolves the payload references that have no ID to the latest versions.
///
/// # Errors
///
/// Returns an error if a referenced payload does not exist.
pub fn resolve(store: &Store, spec: &mut ServiceSpec) -> Result<(), PayloadError> {
    for used in references_mut(spec) {
        if used.payload_id.is_empty() {
            let newest = find(store, used.kind(), &used.name)?;
            used.payload_id = newest.id.to_string();
            used.name.clone_from(&newest.spec.name);
        }
    }
    Ok(())
}

/// Returns the payload references of the service's container and routes.
pub(crate) fn references_mut(
    spec: &mut ServiceSpec,
) -> impl Iterator<Item = &mut PayloadReference> {
    let container = spec.task.as_mut().and_then(|task| task.container.as_mut());
    let of_routes = spec.routes.iter_mut().flat_map(|route| route.secrets_mut());
    container.into_iter().flat_map(|container| &mut container.payloads).chain(of_routes)
}

#[cfg(test)]
mod tests;
