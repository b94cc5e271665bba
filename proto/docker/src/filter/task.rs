//! Filters for task listings.

use shoal_proto::v1::{Health, Task, TaskState};

use super::{Filter, FilterError, passes_filters};
use crate::status::{desired, health, health_name, name_of, state};

const KEYS: [&str; 6] = ["name", "id", "node", "desired-state", "state", "health"];

const STATES: [TaskState; 13] = [
    TaskState::New,
    TaskState::Pending,
    TaskState::Assigned,
    TaskState::Accepted,
    TaskState::Preparing,
    TaskState::Ready,
    TaskState::Starting,
    TaskState::Running,
    TaskState::Complete,
    TaskState::Shutdown,
    TaskState::Failed,
    TaskState::Rejected,
    TaskState::Orphaned,
];

/// Valid `desired-state` values. Docker accepts only running, shutdown and accepted.
const DESIRED: [TaskState; 5] = [
    TaskState::Running,
    TaskState::Shutdown,
    TaskState::Accepted,
    TaskState::Ready,
    TaskState::Remove,
];

const HEALTH: [Health; 4] = [Health::None, Health::Starting, Health::Healthy, Health::Unhealthy];

/// Parses a filter for task listings.
///
/// # Errors
/// Fails if the key is unknown or the value is invalid for the key.
pub fn parse(text: &str) -> Result<Filter, FilterError> {
    let filter = Filter::parse(text, &KEYS)?;
    match filter.key {
        "desired-state" => filter.one_of(&DESIRED.map(|state| state.to_string())),
        "state" => filter.one_of(&STATES.map(|state| state.to_string())),
        "health" => filter.one_of(&HEALTH.map(health_name)),
        _ => Ok(filter),
    }
}

/// Returns whether `task`, which is on the node named `node`, matches. A `node=` value is a name if
/// `is_node` accepts it, and otherwise an ID prefix.
pub fn matches(
    filters: &[Filter],
    task: &Task,
    node: &str,
    is_node: impl Fn(&str) -> bool,
) -> bool {
    passes_filters(filters, |Filter { key, value }| match *key {
        "name" => name_of(task).starts_with(value.as_str()),
        "id" => task.id.starts_with(value.as_str()),
        "node" if is_node(value) => node == value,
        "node" => !value.is_empty() && task.node_id.starts_with(value.as_str()),
        "desired-state" => desired(task).to_string() == *value,
        "state" => state(task).to_string() == *value,
        _ => health_name(health(task)) == value,
    })
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::TaskStatus;

    use super::*;

    fn task() -> Task {
        let mut status = TaskStatus::default();
        status.set_state(TaskState::Running);
        status.set_health(Health::Healthy);
        Task {
            id: "abc".to_owned(),
            service_name: "shop_web".to_owned(),
            slot: 2,
            node_id: "n1".to_owned(),
            desired_state: TaskState::Shutdown.into(),
            status: Some(status),
            ..Task::default()
        }
    }

    fn shows(filters: &[&str]) -> bool {
        let filters: Vec<Filter> = filters.iter().map(|text| parse(text).unwrap()).collect();
        matches(&filters, &task(), "w1", |name| ["w1", "n"].contains(&name))
    }

    #[test]
    fn each_key_matches_its_field() {
        for text in [
            "name=shop_w",
            "name=shop_web.2",
            "id=ab",
            "node=w1",
            "node=n1",
            "desired-state=shutdown",
            "state=running",
            "health=healthy",
        ] {
            assert!(shows(&[text]), "{text}");
        }
        for text in [
            "name=web",
            "id=b",
            "node=w",
            "node=n",
            "node=",
            "desired-state=running",
            "state=failed",
            "health=none",
        ] {
            assert!(!shows(&[text]), "{text}");
        }
        assert!(shows(&[]) && shows(&["state=failed", "state=running"]));
        assert!(!shows(&["state=running", "node=w2"]));
    }

    #[test]
    fn invalid_filter_error_lists_valid_values() {
        for (text, known) in [
            ("service=web", "desired-state"),
            ("desired-state=up", "shutdown"),
            ("state=up", "preparing"),
            ("health=ill", "unhealthy"),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.contains(known), "{error}");
        }
    }
}
