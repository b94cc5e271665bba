//! The rules for names that the managers and the nodes both resolve. A task's container has names
//! such as `web`, `shop_web`, `shop_web.2` or `shop-web-2`, its compose `container_name`, and its ID.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::v1::TaskState;

/// Error returned when a name matches no object or several objects.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LookupError {
    /// No object matches.
    #[error("no such {kind}: {name}")]
    Missing {
        /// The object type, such as "service", "stack", "node" or "task".
        kind: &'static str,
        /// The requested name.
        name: String,
    },
    /// The ID prefix matches several objects.
    #[error("ambiguous ID prefix {name}: it matches {count} {kind} IDs; use a longer prefix")]
    Ambiguous {
        /// The object type: "service", "network", "node" or "task".
        kind: &'static str,
        /// The requested prefix.
        name: String,
        /// Number of matches.
        count: usize,
    },
    /// Several nodes have a volume or host path of this name.
    #[error("{name} is in use on {count} nodes; specify one of them as {name}@NODE")]
    AmbiguousVolume {
        /// The requested name.
        name: String,
        /// Number of matches.
        count: usize,
    },
    /// The name matches several containers.
    #[error("{name} matches several containers: {}; specify one of them", candidates.join(", "))]
    AmbiguousName {
        /// The requested name.
        name: String,
        /// Unambiguous names of the matching containers.
        candidates: Vec<String>,
    },
}

/// Maximum number of candidates listed in an ambiguity error.
const MAX_CANDIDATES: usize = 10;

/// The attributes of a task that are used for name resolution.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskNames<'a> {
    /// The task ID.
    pub id: String,
    /// The full service name.
    pub service: &'a str,
    /// The service name without the stack prefix.
    pub short: &'a str,
    /// The compose `container_name`, or empty if unset.
    pub container: &'a str,
    /// The slot number.
    pub slot: u64,
    /// The desired state.
    pub desired: TaskState,
    /// The observed state.
    pub state: TaskState,
    /// Raft index at which the task was created.
    pub created_version: u64,
}

/// How a name matches a task, in order of precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum MatchKind {
    Id,
    Name,
    Slot,
    ComposeName,
    ShortName,
    ShortSlot,
}

impl TaskNames<'_> {
    fn match_kind(&self, text: &str) -> Option<MatchKind> {
        // Matches `NAME.SLOT` and `NAME.SLOT.ID`.
        let in_slot = |name: &str| {
            let Some(rest) = text.strip_prefix(name).and_then(|rest| rest.strip_prefix('.')) else {
                return false;
            };
            match rest.split_once('.') {
                Some((slot, id)) => slot.parse() == Ok(self.slot) && id == self.id,
                None => rest.parse() == Ok(self.slot),
            }
        };
        let mut full_names =
            [self.service, self.container].into_iter().filter(|name| !name.is_empty());

        if self.id == text {
            Some(MatchKind::Id)
        } else if full_names.clone().any(|name| name == text) {
            Some(MatchKind::Name)
        } else if full_names.any(in_slot) {
            Some(MatchKind::Slot)
        } else if compose_slot(text, self.service, self.short) == Some(self.slot) {
            Some(MatchKind::ComposeName)
        } else if self.short == text {
            Some(MatchKind::ShortName)
        } else {
            in_slot(self.short).then_some(MatchKind::ShortSlot)
        }
    }

    /// Ranks the tasks of a slot: a running task wins, then the newest task that had a container.
    fn rank(&self) -> impl Ord + use<> {
        let had_container = self.state >= TaskState::Starting && self.state != TaskState::Rejected;
        (self.state == TaskState::Running, had_container, self.created_version)
    }
}

fn stack_of<'a>(service: &'a str, short: &str) -> Option<&'a str> {
    service.strip_suffix(short)?.strip_suffix('_')
}

/// Returns Compose's default name for a container, `STACK-SERVICE-SLOT`, from the full and the short
/// name of its service. Returns `None` for a service without a stack.
#[must_use]
pub fn compose_name(service: &str, short: &str, slot: u64) -> Option<String> {
    Some(format!("{}-{short}-{slot}", stack_of(service, short)?))
}

/// Returns the slot whose [`compose_name`] is `text`.
#[must_use]
pub fn compose_slot(text: &str, service: &str, short: &str) -> Option<u64> {
    let rest = text.strip_prefix(stack_of(service, short)?)?.strip_prefix('-')?;
    rest.strip_prefix(short)?.strip_prefix('-')?.parse().ok()
}

/// Finds the task in `tasks` that matches a name or full ID.
///
/// # Errors
///
/// Returns an error unless exactly one slot matches.
pub fn resolve_name<'a, T>(
    text: &str,
    tasks: impl Iterator<Item = (TaskNames<'a>, T)>,
) -> Result<T, LookupError> {
    let text = crate::native_id(text);
    let matches = tasks.filter_map(|(names, task)| Some((names.match_kind(text)?, names, task)));
    let mut matches: Vec<(MatchKind, TaskNames<'a>, T)> = matches.collect();
    let best_kind = matches.iter().map(|(kind, ..)| *kind).min();
    matches.retain(|(kind, ..)| Some(*kind) == best_kind);

    // Prefer active slots to slots that only have task history.
    let slot_key = |names: &TaskNames<'a>| (names.service, names.slot);
    let active = matches.iter().filter(|(_, names, _)| names.desired <= TaskState::Running);
    let active: BTreeSet<_> = active.map(|(_, names, _)| slot_key(names)).collect();
    matches.retain(|(_, names, _)| active.is_empty() || active.contains(&slot_key(names)));
    matches.sort_by_key(|(_, names, _)| Reverse(names.rank()));

    // Keep the best-ranked task of each slot.
    let mut slots = BTreeMap::new();
    for (_, names, task) in matches {
        slots.entry(slot_key(&names)).or_insert(task);
    }

    let names = slots.keys().map(|(service, slot)| format!("{service}.{slot}"));
    let mut candidates: Vec<String> = names.take(MAX_CANDIDATES).collect();
    if slots.len() > MAX_CANDIDATES {
        candidates.push(format!("{} more", slots.len() - MAX_CANDIDATES));
    }
    let name = text.to_owned();
    match (slots.pop_first(), slots.is_empty()) {
        (None, _) => Err(LookupError::Missing { kind: "container", name }),
        (Some((_, task)), true) => Ok(task),
        (Some(_), false) => Err(LookupError::AmbiguousName { name, candidates }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task(service: &'static str, slot: u64, state: TaskState) -> TaskNames<'static> {
        let (_, short) = service.split_once('_').unwrap_or(("", service));
        let container = if service == "shop_db" { "postgres" } else { "" };
        TaskNames {
            id: format!("{service}{slot}{state}"),
            service,
            short,
            container,
            slot,
            desired: TaskState::Running,
            state,
            created_version: 0,
        }
    }

    fn found(tasks: &[TaskNames<'static>], text: &str) -> String {
        match resolve_name(text, tasks.iter().map(|names| (names.clone(), names.id.clone()))) {
            Ok(id) => id,
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn resolves_all_name_forms_and_reports_ambiguity() {
        use TaskState::{Failed, Running};
        let mut tasks = vec![
            task("shop_web", 1, Running),
            task("shop_web", 2, Failed),
            task("shop_web", 2, Running),
            task("shop_db", 1, Running),
            task("blog_db", 1, Running),
            task("cache", 1, Running),
        ];
        for (text, expected) in [
            ("shop_web.2", "shop_web2running"),
            ("shop-web-2", "shop_web2running"),
            ("shop-web-3", "no such container: shop-web-3"),
            ("web.1", "shop_web1running"),
            ("shop_web.2.shop_web2failed", "shop_web2failed"),
            ("shop_web2failed", "shop_web2failed"),
            ("postgres", "shop_db1running"),
            ("postgres.1", "shop_db1running"),
            ("shop_db", "shop_db1running"),
            ("cache", "cache1running"),
            ("web", "web matches several containers: shop_web.1, shop_web.2; specify one of them"),
            ("db", "db matches several containers: blog_db.1, shop_db.1; specify one of them"),
            ("shop_web.3", "no such container: shop_web.3"),
            ("shop", "no such container: shop"),
            ("", "no such container: "),
        ] {
            assert_eq!(found(&tasks, text), expected, "{text:?}");
        }
        // Slot 2 is no longer active and only has task history.
        for gone in &mut tasks[1..3] {
            gone.desired = TaskState::Shutdown;
        }
        assert_eq!(found(&tasks, "web"), "shop_web1running");
        assert_eq!(found(&tasks, "web.2"), "shop_web2running");
    }
}
