//! Refuses a change that gives a service tasks that cannot start on any node.
//!
//! An error that the stored service has too is tolerated, so that it can still be scaled, stopped and
//! removed, and blocks no change to the rest of its stack.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::PayloadId;
use shoal_proto::spec::settings;
use shoal_proto::v1::ContainerSpec;

use super::validate::{SpecError, invalid};
use crate::store::{Change, Changes, Object, Payload, Service, Store};

/// The versions of secrets and configs that a change creates.
type NewPayloads<'a> = BTreeMap<PayloadId, &'a Arc<Payload>>;

/// Checks the container of each service that `changes` write.
///
/// # Errors
/// Fails if a setting prevents a start, unless the stored service has the same error.
pub fn check_startable(store: &Store, changes: &Changes) -> Result<(), SpecError> {
    let mut payloads = NewPayloads::new();
    let mut services = Vec::new();
    for change in changes.as_slice() {
        match change {
            Change::Put { object: Object::Payload(payload), .. } => {
                payloads.insert(payload.id, payload);
            }
            Change::Put { object: Object::Service(service), .. } => services.push(service),
            _ => {}
        }
    }
    services.into_iter().try_for_each(|service| check_service(store, &payloads, service))
}

fn check_service(
    store: &Store,
    payloads: &NewPayloads<'_>,
    service: &Service,
) -> Result<(), SpecError> {
    let container = service.spec.task().container();
    let stored = store.service(service.id).map(|stored| stored.spec.task().container());
    if stored == Some(container) {
        return Ok(());
    }

    let known = stored.map(|stored| errors(store, payloads, stored)).unwrap_or_default();
    match errors(store, payloads, container).into_iter().find(|error| !known.contains(error)) {
        Some(error) => Err(invalid(&format!("service {:?}", service.spec.name), error.to_string())),
        None => Ok(()),
    }
}

/// A reason why a service's container cannot start.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum StartError {
    #[error(transparent)]
    Setting(settings::SettingError),
    #[error(
        "{payload} cannot be used as variable {variable}: it is not valid text; mount it as a file"
    )]
    BinaryVariable { payload: String, variable: String },
}

fn errors(store: &Store, payloads: &NewPayloads<'_>, container: &ContainerSpec) -> Vec<StartError> {
    let of_settings = settings::service_errors(container).into_iter();
    let mut errors: Vec<StartError> = of_settings.map(StartError::Setting).collect();

    for used in container.payloads.iter().filter(|used| !used.env.is_empty()) {
        let Ok(id) = used.payload_id.parse::<PayloadId>() else { continue };
        let Some(payload) = payloads.get(&id).copied().or_else(|| store.payload(id)) else {
            continue;
        };
        if payload.data.contains(&0) || std::str::from_utf8(&payload.data).is_err() {
            let payload = format!("{} {}", used.kind(), used.name);
            errors.push(StartError::BinaryVariable { payload, variable: used.env.clone() });
        }
    }
    errors
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{PayloadKind, PayloadReference, PayloadSpec, StackPayload, StackSpec};

    use super::*;
    use crate::deploy::deploy_stack;
    use crate::testing::{Cluster, declared, stack_spec};

    type Edit = fn(&mut StackSpec);

    fn container<'a>(stack: &'a mut StackSpec, name: &str) -> &'a mut ContainerSpec {
        declared(stack, name).task.get_or_insert_default().container.get_or_insert_default()
    }

    fn add_binary_secret(stack: &mut StackSpec, variable: &str) {
        let (kind, key) = (PayloadKind::Secret.into(), "key".to_owned());
        let spec = Some(PayloadSpec { kind, name: "app_key".to_owned(), ..Default::default() });
        let data = vec![0xff, 0];
        stack.payloads.push(StackPayload { key: key.clone(), spec, data, ..Default::default() });

        let env = variable.to_owned();
        let used = PayloadReference { kind, payload_id: key, env, ..Default::default() };
        container(stack, "web").payloads.push(used);
    }

    /// Stores `stack` as an earlier release would, and returns the error of the check.
    fn deploy(cluster: &mut Cluster, stack: &StackSpec) -> Option<String> {
        cluster.commit(|store, context, changes| {
            deploy_stack(store, stack.clone(), true, context, changes).unwrap();
            check_startable(store, changes).err().map(|error| error.to_string())
        })
    }

    #[test]
    fn unstartable_setting_is_refused_unless_it_is_stored() {
        let rows: [(Edit, Option<&str>); 5] = [
            (
                |stack| container(stack, "web").env.push("SUBJECT={{ .Task.Title }}".into()),
                Some("variable SUBJECT: template: {{.Task.Title}} is unknown"),
            ),
            (
                |stack| container(stack, "web").hostname = "{{.Node.Name}}".into(),
                Some("hostname: template: {{.Node.Name}} is unknown"),
            ),
            (
                |stack| container(stack, "web").limits.get_or_insert_default().memory_bytes = 512,
                Some("the memory limit must be at least 6m"),
            ),
            (|stack| add_binary_secret(stack, "KEY"), Some("cannot be used as variable KEY")),
            (|stack| add_binary_secret(stack, ""), None),
        ];
        for (edit, expected) in rows {
            let mut cluster = Cluster::default();
            let mut stack = stack_spec("app", &["web", "db"]);
            edit(&mut stack);
            match (deploy(&mut cluster, &stack), expected) {
                (Some(error), Some(text)) => assert!(error.contains(text), "{error}"),
                (error, _) => assert_eq!(error.as_deref(), expected),
            }

            for service in ["db", "web"] {
                container(&mut stack, service).env.push("LEVEL=debug".into());
                assert_eq!(deploy(&mut cluster, &stack), None, "{service}: {expected:?}");
            }

            container(&mut stack, "web").cap_add.push("NOTHING".into());
            let error = deploy(&mut cluster, &stack).unwrap();
            assert!(error.starts_with("service \"app_web\": unknown capability"), "{error}");
        }
    }
}
