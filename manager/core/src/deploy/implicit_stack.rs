//! Stacks that clients assemble object by object, as `docker stack deploy` does.
//!
//! An implicit stack is created with the first object that has its label, and deleted with the last.
//! A deploy of a whole stack of that name turns it into an ordinary stack.

use std::sync::Arc;

use shoal_proto::StackId;
use shoal_proto::v1::{MountType, PayloadKind, StackSpec, StackVolume};

use super::stack::new_stack;
use super::{DeployError, STACK_LABEL, volume};
use crate::clock_random::Context;
use crate::rules::name::is_name;
use crate::store::{Changes, Object, Service, Store};
use crate::volume::mounts;

/// Returns the stack that `object` should join, or that a service already belongs to.
fn labeled_stack(store: &Store, object: &Object) -> Option<String> {
    let labels = match object {
        Object::Service(service) if service.stack.is_some() => {
            return Some(store.stack(service.stack?)?.spec.name.clone());
        }
        _ if store.object(object.key()).is_some() => return None,
        Object::Service(service) => &service.spec.labels,
        Object::Network(network) => &network.spec.labels,
        Object::Payload(payload)
            if matches!(payload.kind(), PayloadKind::Secret | PayloadKind::Config) =>
        {
            &payload.spec.labels
        }
        _ => return None,
    };
    labels.get(STACK_LABEL).filter(|name| is_name(name)).cloned()
}

/// Adds the service, network, secret or config that `changes` creates to the stack that its label
/// names. Also records the volumes of a new or updated service in its implicit stack.
///
/// # Errors
/// Fails if the stack is being removed, or if a volume conflicts with existing data.
pub fn join_labeled_stack(
    store: &Store,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<(), DeployError> {
    let found =
        changes.objects_mut().find_map(|object| Some((labeled_stack(store, object)?, object)));
    let Some((name, object)) = found else { return Ok(()) };

    let old = store.stack_by_name(&name).map(|old| &**old);
    let mut stack = old.cloned().unwrap_or_else(|| {
        let spec = StackSpec { name: name.clone(), ..StackSpec::default() };
        new_stack(StackId::from_random(context.bits()), Arc::new(spec))
    });
    super::check_not_removing(&stack)?;

    match object {
        Object::Service(service) => {
            let service = Arc::make_mut(service);
            if service.stack.replace(stack.id).is_none()
                && let Some(short) = service.spec.name.strip_prefix(&format!("{name}_"))
                && !short.is_empty()
            {
                service.short_name = short.into();
            }
            if stack.is_implicit() {
                declare_volumes(Arc::make_mut(&mut stack.spec), service);
                volume::check_conflicts(store, old, &stack.spec)?;
            }
        }
        // An ordinary stack would delete the network at once, because it does not declare it.
        Object::Network(network) if stack.is_implicit() => {
            Arc::make_mut(network).stack = Some(stack.id)
        }
        Object::Payload(payload) => Arc::make_mut(payload).stack = Some(stack.id),
        _ => {}
    }

    if old != Some(&stack) {
        changes.put(context, stack);
    }
    Ok(())
}

/// Declares the named volumes of `service`. Volumes without the stack's label are external.
fn declare_volumes(stack: &mut StackSpec, service: &Service) {
    let named = mounts::of_service(service)
        .filter(|mount| mount.r#type() == MountType::Volume && !mount.source.is_empty());
    for mount in named {
        let options = mount.volume.clone();
        let options = options.filter(|own| own.labels.get(STACK_LABEL) == Some(&stack.name));
        let name = mount.source.clone();
        let key = name.strip_prefix(&format!("{}_", stack.name)).unwrap_or(&name).to_owned();
        let new =
            StackVolume { key, name, external: options.is_none(), options, ..Default::default() };
        match stack.volumes.iter_mut().find(|old| old.name == new.name) {
            Some(old) => *old = new,
            None => stack.volumes.push(new),
        }
    }
}
