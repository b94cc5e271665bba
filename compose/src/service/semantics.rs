//! Chooses between Compose and Swarm semantics for a service, and sets the defaults that differ.
//! The rule is documented in `docs/concepts/compose-and-swarm-semantics.md`.

use shoal_proto::v1::{RestartCondition, Semantics, TaskSpec, UnhealthyAction};

use crate::mapping_reader::Section;
use crate::syntax_tree::{Node, Value};

/// Keys of `deploy` that are common in files written for Compose.
const COMPOSE_KEYS: [&str; 2] = ["resources", "labels"];
/// Keys of `deploy` that describe a long-running service, which restarts even after exit code 0.
const LONG_RUNNING_KEYS: [&str; 3] = ["mode", "replicas", "restart_policy"];

/// Sets the semantics, the reaction to failed health checks and the default restart policy.
/// `is_awaited` means that another service waits for this service to complete.
pub(super) fn apply(
    service: &Node,
    section: &mut Section<'_>,
    is_awaited: bool,
    task: &mut TaskSpec,
) {
    let is_compose = deploy_keys(service).all(|key| COMPOSE_KEYS.contains(&key));
    task.set_semantics(if is_compose { Semantics::Compose } else { Semantics::Swarm });
    task.set_on_unhealthy(match (section.text("x-shoal-on-unhealthy").as_deref(), is_compose) {
        (Some("report"), _) | (None, true) => UnhealthyAction::Report,
        _ => UnhealthyAction::Restart,
    });
    let has = |key| service.get(key).is_some_and(is_set);
    let has_policy = has("restart") || deploy_keys(service).any(|key| key == "restart_policy");
    if has("x-shoal-schedule") && !has_policy {
        // The default depends on the release that first deployed the job, so the managers set it.
        task.restart = None;
        return;
    }

    let is_long_running =
        has("restart") || deploy_keys(service).any(|key| LONG_RUNNING_KEYS.contains(&key));
    let policy = task.restart.get_or_insert_default();
    if (is_awaited || !is_long_running) && policy.condition() == RestartCondition::Any {
        policy.set_condition(RestartCondition::OnFailure);
    }
    if is_compose && !has("restart") {
        match is_awaited {
            // The deploy lasts as long as the command, so every failure is part of the deploy.
            true => policy.set_condition(RestartCondition::None),
            false => policy.require_successful_start = true,
        }
    }
}

/// Returns the keys of `deploy` that configure something. Third-party extensions do not.
fn deploy_keys(service: &Node) -> impl Iterator<Item = &str> {
    let entries = service.get("deploy").and_then(Node::as_map).into_iter().flatten();
    let keys = entries.filter(|(_, node)| is_set(node)).map(|(key, _)| key.name.as_str());
    keys.filter(|key| !key.starts_with("x-") || key.starts_with("x-shoal-"))
}

/// Returns whether `node` holds a value. `docker compose config` adds an empty `placement`.
fn is_set(node: &Node) -> bool {
    match &node.value {
        Value::Null => false,
        Value::Map(entries) => entries.values().any(is_set),
        Value::List(items) => !items.is_empty(),
        _ => true,
    }
}
