//! What people call the container of a service's task: `web`, `shop_web`, `shop_web.2`, the name that a
//! compose file gives it, or an id.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::v1::TaskState;

use super::LookupError;
use crate::store::{Store, Task};

/// So many are named where one has to be chosen.
const MOST_NAMED: usize = 10;

/// A task as far as its names go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Named<'a> {
    /// Its id.
    pub id: String,
    /// Its service's full name.
    pub service: &'a str,
    /// Its service's name in its stack.
    pub short: &'a str,
    /// What a compose file calls its container (`container_name`); empty: nothing.
    pub container: &'a str,
    /// Its slot.
    pub slot: u64,
    /// What is wanted of it.
    pub desired: TaskState,
    /// Where it is.
    pub state: TaskState,
    /// When it was made: the raft index of its first commit.
    pub made: u64,
}

/// How a task is meant, the nearest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Way {
    Id,
    Name,
    Slot,
    ShortName,
    ShortSlot,
}

impl Named<'_> {
    fn way(&self, text: &str) -> Option<Way> {
        let in_slot = |name: &str| {
            let slot = text.strip_prefix(name).and_then(|rest| rest.strip_prefix('.'));
            let (slot, id) = match slot.and_then(|slot| slot.split_once('.')) {
                Some((slot, id)) => (Some(slot), Some(id)),
                None => (slot, None),
            };
            slot.is_some_and(|slot| slot.parse() == Ok(self.slot))
                && id.is_none_or(|id| id == self.id)
        };
        let own = [self.service, self.container].into_iter().filter(|name| !name.is_empty());
        let mut own = own.into_iter();
        if self.id == text {
            Some(Way::Id)
        } else if own.clone().any(|name| name == text) {
            Some(Way::Name)
        } else if own.any(in_slot) {
            Some(Way::Slot)
        } else if self.short == text {
            Some(Way::ShortName)
        } else {
            in_slot(self.short).then_some(Way::ShortSlot)
        }
    }

    /// Which of a slot's tasks stands for it: one that runs, else the last that had a container.
    fn rank(&self) -> impl Ord + use<> {
        let begun = self.state >= TaskState::Starting && self.state != TaskState::Rejected;
        (self.state == TaskState::Running, begun, self.made)
    }
}

/// The one that a name or a whole id means.
///
/// # Errors
/// None is called so, or several are.
pub fn named<'a, T>(
    text: &str,
    tasks: impl Iterator<Item = (Named<'a>, T)>,
) -> Result<T, LookupError> {
    let meant = tasks.filter_map(|(one, task)| Some((one.way(text)?, one, task)));
    let mut meant: Vec<(Way, Named<'a>, T)> = meant.collect();
    let nearest = meant.iter().map(|(way, ..)| *way).min();
    meant.retain(|(way, ..)| Some(*way) == nearest);
    // Of slots that are gone only the past is left.
    let place = |one: &Named<'a>| (one.service, one.slot);
    let wanted = meant.iter().filter(|(_, one, _)| one.desired <= TaskState::Running);
    let wanted: BTreeSet<_> = wanted.map(|(_, one, _)| place(one)).collect();
    meant.retain(|(_, one, _)| wanted.is_empty() || wanted.contains(&place(one)));
    meant.sort_by_key(|(_, one, _)| Reverse(one.rank()));
    let mut slots = BTreeMap::new();
    for (_, one, task) in meant {
        slots.entry(place(&one)).or_insert(task);
    }
    let names = slots.keys().map(|(service, slot)| format!("{service}.{slot}"));
    let mut candidates: Vec<String> = names.take(MOST_NAMED).collect();
    if slots.len() > MOST_NAMED {
        candidates.push(format!("{} more", slots.len() - MOST_NAMED));
    }
    let name = text.to_owned();
    match (slots.pop_first(), slots.is_empty()) {
        (None, _) => Err(LookupError::Missing { kind: "container", name }),
        (Some((_, task)), true) => Ok(task),
        (Some(_), false) => Err(LookupError::Several { name, candidates }),
    }
}

/// The task whose container a name or a whole id means.
///
/// # Errors
/// None is called so, or several are.
pub fn container<'a>(store: &'a Store, text: &str) -> Result<&'a Arc<Task>, LookupError> {
    named(text, store.tasks().map(|task| (of(store, task), task)))
}

/// Whether a service's containers are called so, be there any or not. Then it is not the beginning of an id: a task can end and
/// begin until it has one that it likes.
#[must_use]
pub fn is_services_name(store: &Store, text: &str) -> bool {
    store.services().any(|service| {
        let container = service.spec.task.as_ref().and_then(|task| task.container.as_ref());
        service.spec.name == text
            || *service.short_name == *text
            || container.is_some_and(|container| container.name == text)
    })
}

fn of<'a>(store: &'a Store, task: &'a Task) -> Named<'a> {
    let service = store.service(task.service);
    Named {
        id: task.id.to_string(),
        service: &task.service_name,
        short: service.map_or(&*task.service_name, |service| &service.short_name),
        container: task.spec.container.as_ref().map_or("", |container| &container.name),
        slot: task.slot.0,
        desired: task.desired,
        state: task.state(),
        made: task.meta.created_version,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task(service: &'static str, slot: u64, state: TaskState) -> Named<'static> {
        let (_, short) = service.split_once('_').unwrap_or(("", service));
        let container = if service == "shop_db" { "postgres" } else { "" };
        Named {
            id: format!("{service}{slot}{state}"),
            service,
            short,
            container,
            slot,
            desired: TaskState::Running,
            state,
            made: 0,
        }
    }

    fn found(tasks: &[Named<'static>], text: &str) -> String {
        match named(text, tasks.iter().map(|one| (one.clone(), one.id.clone()))) {
            Ok(id) => id,
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn a_container_is_found_by_each_of_its_names_and_several_are_told() {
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
            ("web.1", "shop_web1running"),
            ("shop_web.2.shop_web2failed", "shop_web2failed"),
            ("shop_web2failed", "shop_web2failed"),
            ("postgres", "shop_db1running"),
            ("postgres.1", "shop_db1running"),
            ("shop_db", "shop_db1running"),
            ("cache", "cache1running"),
            ("web", "web is the name of several containers: shop_web.1, shop_web.2; say which"),
            ("db", "db is the name of several containers: blog_db.1, shop_db.1; say which"),
            ("shop_web.3", "no such container: shop_web.3"),
            ("shop", "no such container: shop"),
            ("", "no such container: "),
        ] {
            assert_eq!(found(&tasks, text), expected, "{text:?}");
        }
        // One of its slots is gone, and has left its past.
        for gone in &mut tasks[1..3] {
            gone.desired = TaskState::Shutdown;
        }
        assert_eq!(found(&tasks, "web"), "shop_web1running");
        assert_eq!(found(&tasks, "web.2"), "shop_web2running");
    }
}
