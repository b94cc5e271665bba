//! Refuses services and backup commands with oversized fields.
//!
//! A field that is already stored with an excess stays valid, so that its service can be scaled,
//! stopped and otherwise changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Message as _;
use shoal_proto::PayloadId;
use shoal_proto::api::largest_field;
use shoal_proto::spec::size::{self, Oversize};
use shoal_proto::v1::{PayloadReference, ServiceSpec, StackSpec};

use super::validate::{SpecError, invalid};
use crate::store::{Change, Changes, Object, Payload, Store};

/// Maximum encoded size of a service's spec. A deploy writes it four times in one Raft log entry.
const MAX_SERVICE_BYTES: usize = 4 << 20;

/// The versions of secrets and configs that a change creates.
type NewPayloads<'a> = BTreeMap<PayloadId, &'a Arc<Payload>>;

/// Checks the sizes of the fields of each service and stack that `changes` write.
///
/// # Errors
/// Fails if a field exceeds its limit, unless it does so in the stored object too.
pub fn check_sizes(store: &Store, changes: &Changes) -> Result<(), SpecError> {
    let written = changes.as_slice().iter().filter_map(|change| match change {
        Change::Put { object, .. } => Some(object),
        _ => None,
    });
    let mut payloads = NewPayloads::new();
    for object in written.clone() {
        if let Object::Payload(payload) = object {
            payloads.insert(payload.id, payload);
        }
    }

    for object in written {
        match object {
            Object::Service(service) => {
                let stored = store.service(service.id).map(|stored| &stored.spec);
                let find = |spec: &ServiceSpec| of_service(store, &payloads, spec);
                check("service", &service.spec.name, stored, &service.spec, find)?;
            }
            Object::Stack(stack) => {
                let stored = store.stack(stack.id).map(|stored| &stored.spec);
                check("stack", &stack.spec.name, stored, &stack.spec, of_backups)?;
            }
            _ => {}
        }
    }
    Ok(())
}

/// Fails for the first field that `find` reports in `spec` but not in the `stored` spec.
fn check<T>(
    kind: &str,
    name: &str,
    stored: Option<&Arc<T>>,
    spec: &Arc<T>,
    find: impl Fn(&T) -> Vec<Oversize>,
) -> Result<(), SpecError> {
    if stored.is_some_and(|stored| Arc::ptr_eq(stored, spec)) {
        return Ok(());
    }
    let found = find(spec);
    if found.is_empty() {
        return Ok(());
    }

    let known = stored.map(|stored| find(stored)).unwrap_or_default();
    let is_new = |oversize: &&Oversize| known.iter().all(|old| old.field != oversize.field);
    match found.iter().find(is_new) {
        Some(oversize) => Err(invalid(&format!("{kind} {name:?}"), oversize.to_string())),
        None => Ok(()),
    }
}

fn of_service(store: &Store, payloads: &NewPayloads<'_>, spec: &ServiceSpec) -> Vec<Oversize> {
    // The length of a template's result is known only on the node.
    let value_len = |used: &PayloadReference| {
        let id: PayloadId = used.payload_id.parse().ok()?;
        let payload = payloads.get(&id).copied().or_else(|| store.payload(id))?;
        (!payload.spec.is_template).then_some(payload.data.len())
    };
    let container = spec.task().container();
    let variables = container.payloads.iter().filter(|used| !used.env.is_empty());
    let injected: Vec<_> =
        variables.filter_map(|used| Some((used.env.as_str(), value_len(used)?))).collect();
    let mut found = size::of_container(container, &injected);

    let bytes = spec.encoded_len();
    if bytes > MAX_SERVICE_BYTES {
        let advice = format!("shorten {}", largest_field::describe(spec));
        let field = "the definition".to_owned();
        found.push(Oversize { field, bytes, limit: MAX_SERVICE_BYTES, advice });
    }
    found
}

fn of_backups(stack: &StackSpec) -> Vec<Oversize> {
    let mut found = Vec::new();
    for volume in &stack.volumes {
        let Some(policy) = &volume.backup else { continue };
        for (kind, command) in [("dump", &policy.dump), ("load", &policy.load)] {
            if let Some(command) = command {
                let name = format!("the {kind} command of volume {}", volume.name);
                found.extend(size::of_dump(&name, command));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{ContainerSpec, PayloadKind, PayloadSpec, StackPayload};

    use super::*;
    use crate::deploy::deploy_stack;
    use crate::testing::{Cluster, declared, stack_spec};

    type Edit = fn(&mut StackSpec);

    fn container(stack: &mut StackSpec) -> &mut ContainerSpec {
        declared(stack, "web").task.get_or_insert_default().container.get_or_insert_default()
    }

    fn add_variable(stack: &mut StackSpec, name: &str, len: usize) {
        container(stack).env.push(format!("{name}={}", "x".repeat(len)));
    }

    fn add_label(stack: &mut StackSpec, len: usize) {
        container(stack).labels.insert("notes".to_owned(), "x".repeat(len));
    }

    fn add_secret(stack: &mut StackSpec, variable: &str) {
        let (kind, key) = (PayloadKind::Secret.into(), "key".to_owned());
        let spec = Some(PayloadSpec { kind, name: "app_key".to_owned(), ..Default::default() });
        let data = vec![b'x'; 200_000];
        stack.payloads.push(StackPayload { key: key.clone(), spec, data, ..Default::default() });

        let env = variable.to_owned();
        let used = PayloadReference { kind, payload_id: key, env, ..Default::default() };
        container(stack).payloads.push(used);
    }

    /// Deploys `stack` whatever its size, and returns the error of the check.
    fn deploy(cluster: &mut Cluster, stack: &StackSpec) -> Option<String> {
        cluster.commit(|store, context, changes| {
            deploy_stack(store, stack.clone(), true, context, changes).unwrap();
            check_sizes(store, changes).err().map(|error| error.to_string())
        })
    }

    #[test]
    fn oversized_field_is_refused_unless_it_is_stored() {
        let rows: [(Edit, Option<&str>); 5] = [
            (|stack| add_variable(stack, "BIG", 200_000), Some("variable BIG has 200005 bytes")),
            (|stack| add_secret(stack, "KEY"), Some("variable KEY has 200005 bytes")),
            (|stack| add_secret(stack, ""), None),
            (
                |stack| add_label(stack, 5 << 20),
                Some("4 MiB; shorten task.container.labels[notes]"),
            ),
            (|stack| add_label(stack, 3 << 20), None),
        ];
        for (edit, expected) in rows {
            let mut cluster = Cluster::default();
            let mut stack = stack_spec("app", &["web"]);
            edit(&mut stack);
            match (deploy(&mut cluster, &stack), expected) {
                (Some(error), Some(text)) => assert!(error.contains(text), "{error}"),
                (error, _) => assert_eq!(error.as_deref(), expected),
            }

            add_variable(&mut stack, "SMALL", 10);
            assert_eq!(deploy(&mut cluster, &stack), None, "{expected:?}");

            add_variable(&mut stack, "OTHER", 200_000);
            let error = deploy(&mut cluster, &stack).unwrap();
            assert!(error.starts_with("service \"app_web\": variable OTHER has"), "{error}");
        }
    }
}
