//! Secrets and configs: named data that tasks are given. A version's data never change; new data are
//! a new version, which the services that use the name are updated to. A version that nothing refers to
//! any more goes.
//!
//! Files that were beside a compose file are kept in the same way, but for their names: those tell what is in
//! them, so that they have one version, which goes with its last user.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::spec::template;
use shoal_proto::v1::{PayloadKind, PayloadReference, PayloadSpec, ServiceSpec};
use shoal_proto::{PayloadId, StackId};

use crate::context::Context;
use crate::image::{registry, registry_auth};
use crate::name::{NAME_RULE, is_name};
use crate::revision;
use crate::store::{Changes, Key, Meta, Object, Payload, Store};

/// Bytes of a secret at the most: 500 KiB, as in Swarm.
pub const SECRET_MOST: usize = 500 * 1024;
/// Bytes of a config at the most: 1,000 KiB, as in Swarm.
pub const CONFIG_MOST: usize = 1000 * 1024;
/// The same of files that are carried along, with what is told of each file.
pub const FILES_MOST: usize = 1000 * 1024;

/// Why a secret or config can't be made so.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PayloadError {
    /// Not a name.
    #[error("{kind} {name:?}: {}", NAME_RULE)]
    Name {
        /// Secret or config.
        kind: PayloadKind,
        /// As given.
        name: String,
    },
    /// Nothing in it.
    #[error("{kind} {name} is empty; it has 1 byte at the least")]
    Empty {
        /// Secret or config.
        kind: PayloadKind,
        /// Its name.
        name: String,
    },
    /// Too much in it.
    #[error("{kind} {name} has {size} bytes; a {kind} has {most} bytes at the most")]
    TooLarge {
        /// Secret or config.
        kind: PayloadKind,
        /// Its name.
        name: String,
        /// Its size.
        size: usize,
        /// The bound.
        most: usize,
    },
    /// Placeholders that mean nothing.
    #[error("{kind} {name}: {reason}")]
    Template {
        /// Secret or config.
        kind: PayloadKind,
        /// Its name.
        name: String,
        /// The placeholder, and which there are.
        reason: String,
    },
    /// There is one of that name.
    #[error(
        "the {kind} {name} exists; give it new data with \"ctl {kind} update {name} FILE\", which \
         updates the services that use it"
    )]
    Taken {
        /// Secret or config.
        kind: PayloadKind,
        /// Its name.
        name: String,
    },
    /// There is none of that name.
    #[error("no such {kind}: {name}")]
    Missing {
        /// Secret or config.
        kind: PayloadKind,
        /// As typed.
        name: String,
    },
    /// Services use it.
    #[error("the {kind} {name} is used by {}; remove it from them first", services.join(", "))]
    InUse {
        /// Secret or config.
        kind: PayloadKind,
        /// Its name.
        name: String,
        /// Full names of the services.
        services: Vec<String>,
    },
    /// Nobody can be at a registry by that.
    #[error("login {name:?}: want a registry's name, such as registry.lan:5000, and a login at it")]
    Login {
        /// As given.
        name: String,
    },
    /// A label without a name.
    #[error("{label:?} is not a label; write it as name=value, with a name that is not empty")]
    Label {
        /// As given.
        label: String,
    },
}

/// Whether there may be such a secret or config.
///
/// # Errors
/// Its name or size breaks a rule, or a placeholder in it means nothing.
pub fn check(spec: &PayloadSpec, data: &[u8]) -> Result<(), PayloadError> {
    let (kind, name) = (spec.kind(), spec.name.clone());
    let most = match kind {
        PayloadKind::Secret => SECRET_MOST,
        PayloadKind::Config => CONFIG_MOST,
        PayloadKind::Files => FILES_MOST,
        PayloadKind::Login | PayloadKind::ServiceLogin => registry_auth::MOST,
        PayloadKind::Manifest => registry::MANIFEST_MOST,
        PayloadKind::RegistryUser | PayloadKind::Tag => registry::MOST,
    };
    let is_fine = match kind {
        PayloadKind::Login => registry_auth::is_at(&name, data),
        PayloadKind::Manifest | PayloadKind::Tag => registry::is_name(kind, &name),
        _ => is_name(&name),
    };
    match kind {
        _ if is_fine => {}
        PayloadKind::Login => return Err(PayloadError::Login { name }),
        _ => return Err(PayloadError::Name { kind, name }),
    }
    match data.len() {
        0 => Err(PayloadError::Empty { kind, name }),
        size if size > most => Err(PayloadError::TooLarge { kind, name, size, most }),
        _ if spec.is_template => {
            let text = std::str::from_utf8(data).map_err(|_| "a template is text".to_owned());
            let checked =
                text.and_then(|text| template::check(text).map_err(|error| error.to_string()));
            checked.map_err(|reason| PayloadError::Template { kind, name, reason })
        }
        _ => Ok(()),
    }
}

/// States the change that makes a new secret or config.
///
/// # Errors
/// As for [`check`], or the name is taken.
pub fn create(
    store: &Store,
    spec: PayloadSpec,
    data: &[u8],
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<PayloadId, PayloadError> {
    check(&spec, data)?;
    if store.newest_payload(spec.kind(), &spec.name).is_some() {
        return Err(PayloadError::Taken { kind: spec.kind(), name: spec.name });
    }
    if spec.labels.contains_key("") {
        return Err(PayloadError::Label { label: "=".to_owned() });
    }
    Ok(add_version(store, spec, data, None, context, changes))
}

/// States the change that makes the next version under the name.
pub(crate) fn add_version(
    store: &Store,
    spec: PayloadSpec,
    data: &[u8],
    stack: Option<StackId>,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> PayloadId {
    let newest = store.newest_payload(spec.kind(), &spec.name);
    let id = PayloadId::from_random(context.bits());
    let payload = Payload {
        id,
        meta: Meta::default(),
        number: newest.map_or(0, |newest| newest.number) + 1,
        data: data.into(),
        stack,
        spec: Arc::new(spec),
    };
    changes.create(context, payload);
    id
}

/// The newest version of what goes by a name or an id.
///
/// # Errors
/// Nothing does.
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

/// What an operator wants different.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PayloadUpdate {
    /// New data.
    pub data: Option<Vec<u8>>,
    /// Labels to set.
    pub add_labels: BTreeMap<String, String>,
    /// Labels to take away; fine when they are not there.
    pub remove_labels: Vec<String>,
}

/// States the changes of an update. Returns its newest version and the full names of the services
/// that are updated to it.
///
/// # Errors
/// There is none of that name, or what is wanted breaks a rule.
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
    let data = update.data.as_deref().filter(|data| **data != *newest.data);
    let Some(data) = data else {
        if spec != *newest.spec {
            changes.update(context, Payload { spec: Arc::new(spec), ..(**newest).clone() });
        }
        return Ok((newest.id, Vec::new()));
    };
    check(&spec, data)?;
    let full_name = spec.name.clone();
    let id = add_version(store, spec, data, newest.stack, context, changes);
    let mut updated = Vec::new();
    let origin = format!("{kind} {full_name} updated");
    for service in store.services().filter(|service| !service.removing) {
        let mut spec = (*service.spec).clone();
        let mut is_used = false;
        for used in references_mut(&mut spec) {
            if used.kind() == kind && used.name == full_name {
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
    Ok((id, updated))
}

/// States the changes that take a secret or config away, and the revisions that had it. Returns its full
/// name.
///
/// # Errors
/// There is none of that name, or a service uses it.
pub fn remove(
    store: &Store,
    kind: PayloadKind,
    name: &str,
    changes: &mut Changes,
) -> Result<String, PayloadError> {
    let name = find(store, kind, name)?.spec.name.clone();
    let services = users(store, kind, &name);
    if !services.is_empty() {
        return Err(PayloadError::InUse { kind, name, services });
    }
    let versions = store.payload_versions(kind, &name);
    revision::forget(store, &versions.map(|version| Key::Payload(version.id)).collect(), changes);
    for version in store.payload_versions(kind, &name) {
        changes.delete(&Object::Payload(Arc::clone(version)));
    }
    Ok(name)
}

/// Full names of the services that need any version of a name.
#[must_use]
pub fn users(store: &Store, kind: PayloadKind, name: &str) -> Vec<String> {
    let versions = store.payload_versions(kind, name);
    let users = versions.flat_map(|version| revision::needed_by(store, Key::Payload(version.id)));
    users.collect::<BTreeSet<_>>().into_iter().collect()
}

/// Puts the newest versions where a spec gives names alone.
///
/// # Errors
/// There is none of a name.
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

pub(crate) fn references_mut(
    spec: &mut ServiceSpec,
) -> impl Iterator<Item = &mut PayloadReference> {
    let container = spec.task.as_mut().and_then(|task| task.container.as_mut());
    container.into_iter().flat_map(|container| &mut container.payloads)
}

/// Whether nobody has made it for itself: it comes with what uses it, and goes with the last that does.
pub(crate) fn goes_with_its_users(kind: PayloadKind) -> bool {
    matches!(kind, PayloadKind::Files | PayloadKind::ServiceLogin)
}

/// Whether people hear of its changes. Of a manifest its tag tells.
pub(crate) fn is_told(kind: PayloadKind) -> bool {
    !goes_with_its_users(kind) && kind != PayloadKind::Manifest
}

/// States the removal of older versions that nothing refers to.
pub fn collect(store: &Store, changes: &mut Changes) {
    for payload in store.older_payloads(goes_with_its_users) {
        if store.users(Key::Payload(payload.id)).next().is_none() {
            changes.delete(&Object::Payload(Arc::clone(payload)));
        }
    }
}

#[cfg(test)]
mod tests;
