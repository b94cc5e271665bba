//! Describes manual changes. Descriptions name keys but no values, so viewers may read them.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::StackId;
use shoal_proto::v1::{PayloadKind, RunState};

use crate::rules::revision::replicas;
use crate::stack::history::diff;
use crate::stack::history::fields::REPLICAS;
use crate::store::text::truncate;
use crate::store::{Change, Changes, Object, Payload, Service, Store};

/// Maximum length of a description in bytes, without its ellipsis.
const MAX_DESCRIPTION_LEN: usize = 200;

/// The words before and after the names of the services that were changed in the same way.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Action {
    before: String,
    after: String,
}

impl Action {
    fn new(before: impl Into<String>) -> Self {
        Self { before: before.into(), after: String::new() }
    }
}

/// Returns one line for each stack that `changes` affects, except for the `deployed` stacks.
pub(super) fn describe(
    store: &Store,
    changes: &Changes,
    deployed: &BTreeSet<StackId>,
) -> BTreeMap<StackId, String> {
    let is_edited = |stack: &StackId| !deployed.contains(stack);
    let mut by_stack: BTreeMap<StackId, BTreeMap<Action, BTreeSet<&str>>> = BTreeMap::new();
    let mut updated_payloads = Vec::new();
    for change in changes.as_slice() {
        match change {
            Change::Put { object: Object::Service(new), .. } => {
                if let Some(stack) = new.stack.filter(is_edited)
                    && let Some(action) = action(store, new)
                {
                    let names = by_stack.entry(stack).or_default().entry(action).or_default();
                    names.insert(&*new.short_name);
                }
            }
            Change::Put { expected: 0, object: Object::Payload(new) } if is_update(store, new) => {
                updated_payloads.push(new);
            }
            _ => {}
        }
    }

    // The services of other stacks change too if they use the secret or config. A deploy can update
    // several, and does not tell which of them those services use.
    if let [payload] = updated_payloads.as_slice()
        && deployed.is_empty()
    {
        let line = format!("updated {} {}", payload.kind(), payload.spec.name);
        let stacks = by_stack.into_keys().chain(payload.stack);
        return stacks.map(|stack| (stack, line.clone())).collect();
    }
    by_stack.into_iter().map(|(stack, actions)| (stack, join(&actions))).collect()
}

/// Returns whether `payload` is a further version of a secret or config.
fn is_update(store: &Store, payload: &Payload) -> bool {
    matches!(payload.kind(), PayloadKind::Secret | PayloadKind::Config)
        && store.newest_payload(payload.kind(), &payload.spec.name).is_some()
}

/// Returns what was done to the service `new`, or `None` if only its status changes.
fn action(store: &Store, new: &Service) -> Option<Action> {
    let old = store.service(new.id).filter(|old| !old.removing);
    if new.removing {
        return old.map(|_| Action::new("removed"));
    }
    let Some(old) = old else { return Some(Action::new("created")) };
    if old.spec != new.spec {
        return Some(spec_change(old, new));
    }

    let verb = match new.run.state() {
        RunState::Started => "started",
        RunState::Stopped => "stopped",
        RunState::Restarting => "restarted",
    };
    (old.run.state() != new.run.state()).then(|| Action::new(verb))
}

fn spec_change(old: &Service, new: &Service) -> Action {
    let keys = diff::changed_keys(&old.spec, &new.spec);
    let is_forced = old.spec.task().force_update != new.spec.task().force_update;
    let counts = replicas(&old.spec).zip(replicas(&new.spec)).filter(|(from, to)| from != to);

    if let Some((from, to)) = counts.filter(|_| keys.iter().all(|key| key == REPLICAS)) {
        Action { before: "scaled".to_owned(), after: format!(" from {from} to {to}") }
    } else if !keys.is_empty() {
        Action::new(format!("changed {} of", keys.join(", ")))
    } else if is_forced {
        Action::new(if new.is_job() { "ran" } else { "restarted" })
    } else {
        Action::new("updated")
    }
}

fn join(actions: &BTreeMap<Action, BTreeSet<&str>>) -> String {
    let clauses = actions.iter().map(|(Action { before, after }, services)| {
        format!("{before} {}{after}", Vec::from_iter(services.iter().copied()).join(", "))
    });
    let line = clauses.collect::<Vec<_>>().join("; ");
    if line.len() <= MAX_DESCRIPTION_LEN {
        line
    } else {
        truncate(&line, MAX_DESCRIPTION_LEN) + "…"
    }
}
