//! Maintenance pages, which the proxies send in place of a stack's routes.
//!
//! They are stored in the stack but outside its spec. Deploys and rollbacks therefore keep them, and
//! neither a clone nor the next owner of a host inherits them.

use std::collections::BTreeSet;

use prost::Message;
use shoal_proto::spec::route::{RouteError, check_host};
use shoal_proto::v1::{HttpRoute, Maintenance, SetMaintenanceRequest, SetMaintenanceResponse};

use crate::clock_random::Context;
use crate::rules::lookup::{self, LookupError};
use crate::store::{Changes, Service, Stack, Store};

/// Maximum size of all pages of a stack.
const MAX_STACK_BYTES: usize = 256 << 10;

/// The reason why a maintenance page cannot be turned on or off.
#[derive(Debug, thiserror::Error)]
pub enum MaintenanceError {
    /// The host or the page is invalid.
    #[error(transparent)]
    Invalid(#[from] RouteError),
    /// The stack does not exist.
    #[error(transparent)]
    Lookup(#[from] LookupError),
    /// The selected stacks do not route the host.
    #[error(
        "no route of {scope} has exactly the host {host}; check the routes (\"ctl ingress ls\")"
    )]
    UnknownHost {
        /// The host.
        host: String,
        /// Describes the stacks that were searched.
        scope: String,
    },
    /// The named stacks share the host.
    #[error("the stacks {0} share this host; select one (--stack)")]
    SharedHost(String),
    /// The pages take too much space.
    #[error(
        "the maintenance pages of a stack are limited to 256 KiB; use one page for the whole stack"
    )]
    TooLarge,
}

/// Records that the selected routes show a page, or no longer do.
///
/// # Errors
///
/// Fails if the request is invalid or does not select one stack.
pub fn set(
    store: &Store,
    request: &SetMaintenanceRequest,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<SetMaintenanceResponse, MaintenanceError> {
    let SetMaintenanceRequest { host, page, .. } = request;
    let stack = select_stack(store, request)?;
    if let Some(page) = page {
        page.check()?;
    }

    let hosts: BTreeSet<&str> = routes(store, stack).map(|route| route.host.as_str()).collect();
    // An entry without a host applies to the whole stack, and a request without a host replaces all
    // entries. Otherwise, drop this host's entry and those of hosts that are no longer routed.
    let mut entries = if host.is_empty() { Vec::new() } else { stack.maintenance.clone() };
    entries.retain(|entry| {
        entry.host.is_empty() || (entry.host != *host && hosts.contains(&*entry.host))
    });
    // An entry without a page exempts its host from the stack's page.
    let is_exempt = page.is_none() && entries.iter().any(|entry| entry.host.is_empty());
    if page.is_some() || is_exempt {
        entries.push(Maintenance { host: host.clone(), page: page.clone() });
        entries.sort_by(|a, b| a.host.cmp(&b.host));
    }

    // Exempting the last host ends the maintenance, which would otherwise surprise a later route.
    if is_exempt && routes(store, stack).all(|route| route.maintenance(&entries).is_none()) {
        entries.clear();
    }

    if page.is_some() && entries.iter().map(Message::encoded_len).sum::<usize>() > MAX_STACK_BYTES {
        return Err(MaintenanceError::TooLarge);
    }
    // An unchanged stack is written too, so that the user's access to it is checked.
    changes.update(context, Stack { maintenance: entries, ..stack.clone() });
    Ok(describe(store, stack, request))
}

fn select_stack<'a>(
    store: &'a Store,
    request: &SetMaintenanceRequest,
) -> Result<&'a Stack, MaintenanceError> {
    let host = &request.host;
    let (mut stacks, scope): (Vec<&Stack>, _) = match request.stack.as_str() {
        "" => (store.stacks().map(|stack| &**stack).collect(), "any stack".to_owned()),
        name if host.is_empty() => return Ok(&**lookup::stack(store, name)?),
        name => (vec![&**lookup::stack(store, name)?], format!("stack {name}")),
    };

    check_host(host)?;
    stacks.retain(|stack| routes(store, stack).any(|route| route.host == *host));
    match stacks[..] {
        [] => Err(MaintenanceError::UnknownHost { host: host.clone(), scope }),
        [stack] => Ok(stack),
        _ => Err(MaintenanceError::SharedHost(join(stacks.iter().map(|stack| &*stack.spec.name)))),
    }
}

fn describe(
    store: &Store,
    stack: &Stack,
    request: &SetMaintenanceRequest,
) -> SetMaintenanceResponse {
    let settings = super::settings(store);
    let mut response = SetMaintenanceResponse::default();
    let is_selected = |route: &HttpRoute| request.host.is_empty() || route.host == request.host;
    for service in store.stack_services(stack.id) {
        let selected = service.routes().iter().filter(|route| is_selected(route));
        response.urls.extend(selected.clone().map(|route| route.url(&settings)));

        let name = &service.spec.name;
        let mut ports = selected.filter_map(HttpRoute::target_port);
        let is_published = |port: &u16| {
            service.spec.ports.iter().any(|published| published.target_port == u32::from(*port))
        };
        response.warnings.extend(match request.page {
            Some(_) => ports
                .find(is_published)
                .map(|port| format!("service {name} also publishes port {port}, which stays open")),
            None => (ports.next().is_some()
                && super::health::ready_tasks(store, service).next().is_none())
            .then(|| format!("service {name} has no healthy task")),
        });
    }

    response.urls.sort();
    response
}

fn routes<'a>(store: &'a Store, stack: &'a Stack) -> impl Iterator<Item = &'a HttpRoute> {
    store.stack_services(stack.id).flat_map(|service| service.routes())
}

/// Joins names in alphabetical order, without duplicates.
fn join<'a>(names: impl Iterator<Item = &'a str>) -> String {
    Vec::from_iter(names.collect::<BTreeSet<_>>()).join(", ")
}

fn entries<'a>(store: &'a Store, service: &Service) -> &'a [Maintenance] {
    let stack = service.stack.and_then(|id| store.stack(id));
    stack.map(|stack| stack.maintenance.as_slice()).unwrap_or_default()
}

/// Returns whether a route of `service` shows a maintenance page.
pub(crate) fn is_on(store: &Store, service: &Service, route: &HttpRoute) -> bool {
    route.maintenance(entries(store, service)).is_some()
}

/// Returns the entries that the proxies need for the routes of `service`.
pub(crate) fn of_service(store: &Store, service: &Service) -> Vec<Maintenance> {
    let is_needed = |entry: &&Maintenance| {
        service.routes().iter().any(|route| entry.host.is_empty() || entry.host == route.host)
    };
    entries(store, service).iter().filter(is_needed).cloned().collect()
}

/// Returns a note for the cluster's status about each stack that shows a page.
#[must_use]
pub fn notes(store: &Store) -> Vec<String> {
    let stacks = store.stacks().filter(|stack| !stack.maintenance.is_empty());
    let notes = stacks.filter_map(|stack| {
        let shown =
            routes(store, stack).filter(|route| route.maintenance(&stack.maintenance).is_some());
        let hosts = join(shown.map(|route| &*route.host));
        let name = &stack.spec.name;

        (!hosts.is_empty()).then(|| {
            format!(
                "maintenance is on for {hosts}; end it when you are done (\"ctl ingress \
                 maintenance off --stack {name}\")"
            )
        })
    });
    notes.collect()
}
