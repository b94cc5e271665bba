//! Logs what a committed step did to each service and task. The lines are in a span with the fields
//! `stack` and `service`, so that the filter `[{stack=shop}]=debug` follows one deploy.

use shoal_core::store::{Event, Object, Service, Store, Task};
use tracing::level_filters::LevelFilter;
use tracing::span::EnteredSpan;
use tracing::{debug, debug_span};

use crate::raft::Commit;

/// Logs the events of `commit`. `before` supplies the names of the objects that it has deleted.
pub(super) fn log(before: &Store, commit: &Commit) {
    // `enabled!` would be false here for a filter that only applies inside the service's span.
    if LevelFilter::current() < LevelFilter::DEBUG {
        return;
    }
    debug!(index = commit.index, objects = commit.events.len(), "committed");
    let stores = [&commit.store, before];
    for event in commit.events.iter() {
        match (event, event.task()) {
            (_, Some((old, new))) => {
                let Some(task) = new.or(old) else { continue };
                let service = stores.iter().find_map(|store| store.service(task.service));
                let _span = service.map(|service| enter(stores, service));
                match new {
                    Some(new) => log_task(&commit.store, old, new),
                    None => debug!(task.id = %task.id, slot = %task.slot, "task deleted"),
                }
            }
            (Event::Put { old: Some(Object::Service(old)), new: Object::Service(new) }, _) => {
                let _span = enter(stores, new);
                let (from, to) = (old.update.state(), new.update.state());
                match from == to {
                    true => debug!("service changed"),
                    false => debug!(%from, %to, "update state changed"),
                }
            }
            (Event::Deleted(Object::Service(old)), _) => {
                let _span = enter(stores, old);
                debug!("service deleted");
            }
            _ => {}
        }
    }
}

fn enter(stores: [&Store; 2], service: &Service) -> EnteredSpan {
    let stack = stores.iter().find_map(|store| store.stack(service.stack?));
    let stack = stack.map_or("", |stack| &stack.spec.name);
    debug_span!("service", %stack, service = %service.spec.name).entered()
}

fn log_task(store: &Store, old: Option<&Task>, new: &Task) {
    let (id, slot, desired) = (new.id, new.slot, new.desired);
    match old {
        None => debug!(task.id = %id, %slot, %desired, "task created"),
        Some(old) if old.desired != desired => {
            let reason = &new.stop_reason;
            debug!(task.id = %id, %slot, %desired, ?reason, "desired state changed");
        }
        Some(_) => {}
    }
    match new.node.and_then(|node| store.node(node)) {
        Some(node) if old.is_none_or(|old| old.node != new.node) => {
            debug!(task.id = %id, %slot, node = %node.spec.name, "task assigned");
        }
        None if new.is_live() => {
            debug!(task.id = %id, %slot, status = %new.status_text(), "task has no node yet");
        }
        _ => {}
    }
}
