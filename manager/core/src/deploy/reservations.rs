//! Explains conflicts with the host names and ports that other stacks reserve, and releases them.

use shoal_proto::v1::PortSpec;

use super::{DeployError, STACK_LABEL};
use crate::clock_random::Context;
use crate::ingress;
use crate::store::{Change, Changes, Claim, Object, Reserved, Service, Stack, Store};

/// Checks that `service` claims nothing that another stack has reserved.
pub(super) fn check(
    store: &Store,
    changes: &Changes,
    service: &Service,
) -> Result<(), DeployError> {
    // A new service joins the stack in its label later.
    let labeled = || Some(store.stack_by_name(service.spec.labels.get(STACK_LABEL)?)?.id);
    let service = &Service { stack: service.stack.or_else(labeled), ..service.clone() };
    let written = changes.as_slice().iter().find_map(|change| match change {
        Change::Put { object: Object::Stack(stack), .. } => Some(stack.spec.name.as_str()),
        _ => None,
    });
    let owner = written.unwrap_or_else(|| store.host_owner(service));
    let (route, reserved) = match store.reservation_conflict(service, owner) {
        Some((Claim::Route { host, .. }, _, reserved)) => {
            (service.routes().iter().position(|route| route.host == host), reserved)
        }
        Some((_, _, reserved)) => (None, reserved),
        None => match ingress_port_conflict(store, service) {
            Some(reserved) => (Some(0), reserved),
            None => return Ok(()),
        },
    };
    Err(DeployError::Reserved { service: service.spec.name.clone(), route, reserved })
}

/// Returns a reserved port that the ingress would take if `service` had the first route.
fn ingress_port_conflict(store: &Store, service: &Service) -> Option<Reserved> {
    service.routes().first().and_then(|_| ingress::reserved_port(store, service.stack))
}

/// Records that `stack` gives up the reservations in `names`. A port without a protocol stands for
/// every protocol.
///
/// # Errors
/// Fails if the stack does not have one of the reservations.
pub fn release_reservations(
    stack: &Stack,
    names: &[String],
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<(), DeployError> {
    let mut reserved = stack.reserved.clone();
    for name in names.iter().map(|name| name.to_ascii_lowercase()) {
        let is_named = |port: &PortSpec| {
            let own = port.reservation_name();
            own == name || own.split('/').next() == Some(&name)
        };
        if !stack.reserved.hosts.contains(&name) && !stack.reserved.ports.iter().any(is_named) {
            let (stack, reserved) = (stack.spec.name.clone(), stack.reserved.names());
            return Err(DeployError::NotReserved { stack, name, reserved });
        }
        reserved.hosts.retain(|host| *host != name);
        reserved.ports.retain(|port| !is_named(port));
    }
    changes.update(context, Stack { reserved, ..stack.clone() });
    Ok(())
}
