//! Warns about Traefik's Docker provider, which sees only the containers of its own node.
//!
//! A single-node cluster gets the warning too: tasks can move to a new node without a deployment.

use std::collections::BTreeSet;

use shoal_proto::v1::{ContainerSpec, StackSpec, TaskSpec};

use crate::store::Store;

/// Returns a warning unless Traefik and the containers that it routes to are bound to one node.
pub(super) fn placement_warning(store: &Store, stack: &StackSpec) -> Option<String> {
    let mut names = Vec::new();
    let mut nodes = BTreeSet::new();
    for spec in stack.services.iter().filter_map(|declared| declared.spec.as_ref()) {
        let Some(task) = &spec.task else { continue };
        if task.container.as_ref().is_some_and(depends_on_docker_provider) {
            names.push(spec.name.as_str());
            nodes.insert(node_constraint(task));
        }
    }

    let are_bound_to_one_node = nodes.len() <= 1 && !nodes.contains(&None);
    if are_bound_to_one_node {
        return None;
    }
    if !may_run_traefik(store, stack) {
        return Some(format!(
            "{}: traefik.* labels, including those for authentication, have no effect unless \
             Traefik runs in Shoal on the same node; replace them with x-shoal-ingress",
            names.join(", ")
        ));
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

/// Returns whether any service could be Traefik, whose providers may be configured in a file.
fn may_run_traefik(store: &Store, stack: &StackSpec) -> bool {
    let declared = stack.services.iter().filter_map(|declared| declared.spec.as_ref());
    let may_be_traefik = |container: &ContainerSpec| {
        runs_docker_provider(container)
            || container.mounts.iter().any(|mount| mount.docker_socket_role().is_some())
    };
    declared.map(|spec| spec.task().container()).any(may_be_traefik)
        || store.services().any(|service| may_be_traefik(service.spec.task().container()))
}

/// Returns whether the container runs the Docker provider, or has labels that only it reads.
fn depends_on_docker_provider(container: &ContainerSpec) -> bool {
    let labels = &container.labels;
    let is_routed = labels.keys().any(|label| label.starts_with("traefik."))
        && labels.get("traefik.enable").is_none_or(|enable| enable != "false");
    is_routed || runs_docker_provider(container)
}

fn runs_docker_provider(container: &ContainerSpec) -> bool {
    let words = container.command.iter().chain(&container.args).chain(&container.env);
    // Convert variables such as TRAEFIK_PROVIDERS_DOCKER to flags such as --providers.docker.
    let options: Vec<String> =
        words.map(|word| word.to_lowercase().replace("traefik_", "--").replace('_', ".")).collect();
    let is_enabled = |name: &str| {
        options.iter().any(|option| option.starts_with(name))
            && !options.contains(&format!("{name}=false"))
    };
    // Traefik 2 has no separate Swarm provider.
    is_enabled("--providers.docker") && !is_enabled("--providers.docker.swarmmode")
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
        warning(option, enable, constraints).is_some()
    }

    fn warning(option: &str, enable: &str, constraints: [&str; 2]) -> Option<String> {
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
        placement_warning(&Store::default(), &stack)
    }

    #[test]
    fn labels_without_traefik_point_to_the_ingress() {
        let text = |option: &str| warning(option, "true", ["node.role==manager"; 2]).unwrap();
        assert!(text("serve").contains("x-shoal-ingress"));
        assert!(text("--providers.docker").contains("--providers.swarm"));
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
