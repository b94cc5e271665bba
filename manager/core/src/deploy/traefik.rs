//! Warns about Traefik's Docker provider, which sees only the containers of its own node.
//!
//! A single-node cluster gets the warning too: tasks can move to a new node without a deployment.

use std::collections::BTreeSet;

use shoal_proto::v1::{ContainerSpec, StackSpec, TaskSpec};

use crate::store::Store;

/// Returns a warning unless Traefik and the containers that it routes to are bound to one node.
pub(super) fn placement_warning(store: &Store, stack: &StackSpec) -> Option<String> {
    let (mut names, mut nodes) = (Vec::new(), BTreeSet::new());
    for spec in stack.services.iter().filter_map(|declared| declared.spec.as_ref()) {
        let Some(task) = &spec.task else { continue };
        if task.container.as_ref().is_some_and(depends_on_docker_provider) {
            names.push(spec.name.as_str());
            nodes.insert(node_constraint(task));
        }
    }
    if nodes.len() <= 1 && !nodes.contains(&None) {
        return None;
    }
    let mut all = store.nodes();
    let (when, node) = match (all.next(), all.next()) {
        (Some(only), None) => ("before you add a node, ", only.spec.name.as_str()),
        _ => ("", "NODE"),
    };
    Some(format!(
        "{}: Traefik's Docker provider sees only the containers on its own node; {when}give \
         Traefik and every service that it routes to \"deploy: {{placement: {{constraints: \
         [node.hostname=={node}]}}}}\", or run Traefik on a manager with --providers.swarm and \
         move the traefik.* labels to deploy.labels",
        names.join(", ")
    ))
}

/// Returns whether the container runs the Docker provider, or has labels that only it reads.
fn depends_on_docker_provider(container: &ContainerSpec) -> bool {
    let words = container.command.iter().chain(&container.args).chain(&container.env);
    let options: Vec<String> =
        words.map(|word| word.to_lowercase().replace("traefik_", "--").replace('_', ".")).collect();
    let is_enabled = |name: &str| {
        options.iter().any(|option| option.starts_with(name))
            && !options.contains(&format!("{name}=false"))
    };
    let labels = &container.labels;
    let is_routed = labels.keys().any(|label| label.starts_with("traefik."))
        && labels.get("traefik.enable").is_none_or(|enable| enable != "false");
    // Traefik 2 has no separate Swarm provider.
    is_routed || (is_enabled("--providers.docker") && !is_enabled("--providers.docker.swarmmode"))
}

/// Returns the constraint with which the operator chose a node. A label is assumed to be unique.
fn node_constraint(task: &TaskSpec) -> Option<String> {
    let constraints = task.placement.iter().flat_map(|placement| &placement.constraints);
    constraints.map(|constraint| constraint.replace(' ', "")).find(|constraint| {
        constraint.split_once("==").is_some_and(|(subject, _)| {
            matches!(subject, "node.hostname" | "node.id") || subject.contains(".labels.")
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{declared, stack_spec};

    fn warns(option: &str, enable: &str, constraints: [&str; 2]) -> bool {
        let mut stack = stack_spec("app", &["proxy", "web"]);
        for (name, constraint) in ["proxy", "web"].into_iter().zip(constraints) {
            let task = declared(&mut stack, name).task.get_or_insert_default();
            task.placement.get_or_insert_default().constraints = vec![constraint.to_owned()];
            let container = task.container.get_or_insert_default();
            match name {
                "proxy" => container.args = vec![option.to_owned()],
                _ => container.labels = [("traefik.enable".to_owned(), enable.to_owned())].into(),
            }
        }
        placement_warning(&Store::default(), &stack).is_some()
    }

    #[test]
    fn warns_until_all_services_share_a_node() {
        let (docker, any) = ("--providers.docker.exposedByDefault=false", "node.role==manager");
        assert!(warns(docker, "false", [any, any]));
        assert!(warns("TRAEFIK_PROVIDERS_DOCKER=true", "false", [any, any]));
        assert!(warns("--configFile=/traefik.yml", "true", [any, any]));
        assert!(warns(docker, "true", ["node.hostname==a", "node.hostname==b"]));
        assert!(!warns(docker, "true", ["node.hostname==a", "node.hostname == a"]));
        assert!(!warns("--providers.swarm", "false", [any, any]));
        assert!(!warns("--providers.docker.swarmMode=true", "false", [any, any]));
    }
}
