//! Gives each service the image and the number of replicas that it has in Docker.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{DependencyCondition, Semantics, ServiceSpec, StackSpec, UnhealthyAction};

use super::{Facts, Plan, specs};
use crate::command::migrate::journal::Original;
use crate::ui::output;

pub(super) fn adjust(facts: &Facts, stack: &mut StackSpec, plan: &mut Plan) {
    record_containers(facts, stack, plan);
    if facts.is_project_stopped() {
        plan.warnings.push("the project is stopped in Docker; the migration starts it".to_owned());
    }

    let needed = needed_services(facts, stack);
    let idle: Vec<String> = specs(stack)
        .map(|(_, spec)| spec.name.clone())
        .filter(|name| !needed.contains(name))
        .collect();

    for service in &mut stack.services {
        let (name, Some(spec)) = (&service.name, &mut service.spec) else { continue };
        let replicas = facts.replicas(name);
        let running: Vec<_> = replicas.iter().filter(|replica| facts.should_run(replica)).collect();
        // A needed service gets at least one replica, even if its container has exited.
        let count = running.len().max(usize::from(needed.contains(&spec.name))) as u64;
        if let Some(Mode::Replicated(mode)) = spec.mode.as_mut().and_then(|mode| mode.mode.as_mut())
        {
            mode.replicas = count;
        }
        spec.depends_on.retain(|dependency| !idle.contains(&dependency.service));

        let mut image = spec.task().container().image.clone();
        if let Some(id) = select_image(facts, name, count, plan) {
            image += &format!(" ({})", output::short(id.trim_start_matches("sha256:"), false));
        }

        let is_replicated =
            matches!(spec.mode.and_then(|mode| mode.mode), Some(Mode::Replicated(_)));
        let would_run = count > 0 || !is_replicated;
        if replicas.is_empty() && would_run {
            plan.risks.push(format!(
                "{name} would run, but has no container in Docker; check its definition"
            ));
        }

        plan.services.push(match (count, running.len()) {
            _ if !is_replicated => format!("{name}: {image}, runs as its deploy mode specifies"),
            (0, _) => {
                format!("{name}: {image}, not running, so it gets 0 replicas until the next deploy")
            }
            (_, 0) => format!("{name}: {image}, runs again because another service needs it"),
            (1, _) => format!("{name}: {image}"),
            _ => format!("{name}: {image}, {count} replicas"),
        });
        keep_behavior(name, spec, plan);
    }
}

/// Plans to copy the image that the service runs, and returns its ID if Docker still has it.
fn select_image<'a>(facts: &'a Facts, name: &str, count: u64, plan: &mut Plan) -> Option<&'a str> {
    let replicas = facts.replicas(name);
    let id = replicas.first().copied()?.image_id();
    let exists = facts.images.contains_key(id);
    if exists {
        plan.images.insert(name.to_owned(), id.to_owned());
    } else if count > 0 {
        plan.errors.push(format!(
            "Docker no longer has the image that {name} runs; run \"docker compose up -d\""
        ));
    }

    if replicas.iter().any(|replica| facts.should_run(replica) && replica.image_id() != id) {
        plan.risks.push(format!("the replicas of {name} run different images"));
    }
    exists.then_some(id)
}

/// Selects Compose semantics, and warns of what still changes.
fn keep_behavior(name: &str, spec: &mut ServiceSpec, plan: &mut Plan) {
    let mut warn = |text: &str| plan.warnings.push(format!("{name}: {text}"));
    let task = spec.task.get_or_insert_default();
    if task.semantics() == Semantics::Swarm {
        task.set_semantics(Semantics::Compose);
        task.set_on_unhealthy(UnhealthyAction::Report);
        warn("its deploy section selects Swarm semantics from the next deploy on");
    }

    if task.container().mounts.iter().any(|mount| mount.docker_socket_role().is_some()) {
        warn("its Docker socket becomes Shoal's, which does not show Docker's containers");
    }
    if !task.container().pre_stop.is_empty() {
        warn("its pre_stop hooks do not run when the migration stops it in Docker");
    }

    let mut hooks = task.container().post_start.iter().chain(&task.container().pre_stop);
    let has_privileged_hook = hooks.any(|hook| hook.privileged);
    if spec.ports.iter().any(|port| port.published_port == 0) {
        warn("its automatically assigned host ports change");
    }
    if has_privileged_hook {
        plan.risks.push(format!(
            "{name} has a privileged hook, which Docker does not record; check its command"
        ));
    }
}

/// Returns the full names of the services that run, and of the one-shot services that they need.
fn needed_services(facts: &Facts, stack: &StackSpec) -> BTreeSet<String> {
    let running = specs(stack)
        .filter(|(name, _)| facts.replicas(name).iter().any(|replica| facts.should_run(replica)));
    let mut pending: Vec<&ServiceSpec> = running.map(|(_, spec)| spec).collect();
    let mut needed = BTreeSet::new();
    while let Some(spec) = pending.pop() {
        if needed.insert(spec.name.clone()) {
            let awaited = spec
                .depends_on
                .iter()
                .filter(|dependency| dependency.condition() == DependencyCondition::Completed);
            let owners = spec.task().volumes_from.iter().map(|source| &source.service);
            let names: Vec<&String> =
                awaited.map(|dependency| &dependency.service).chain(owners).collect();
            pending.extend(
                specs(stack).map(|(_, other)| other).filter(|other| names.contains(&&other.name)),
            );
        }
    }
    needed
}

/// Returns the length of each service's longest dependency chain, by full name.
pub(super) fn levels(stack: &StackSpec) -> BTreeMap<&str, usize> {
    let mut levels: BTreeMap<&str, usize> = BTreeMap::new();
    // Each pass settles one more level, and no chain is longer than the number of services.
    for _ in &stack.services {
        for (_, spec) in specs(stack) {
            let owners = spec.task().volumes_from.iter().map(|source| &source.service);
            let names = spec.depends_on.iter().map(|dependency| &dependency.service).chain(owners);
            let below = names.filter_map(|name| levels.get(name.as_str()).copied()).max();
            levels.insert(&spec.name, below.map_or(0, |level| level + 1));
        }
    }
    levels
}

/// Records each container's settings for the return to Docker, and reports the containers that
/// cannot be migrated.
fn record_containers(facts: &Facts, stack: &StackSpec, plan: &mut Plan) {
    let levels = levels(stack);
    for container in &facts.own {
        let name = container.name();
        let state = &container.0["State"];
        let spec =
            specs(stack).find(|(service, _)| *service == container.service()).map(|(_, spec)| spec);

        if spec.is_none() && facts.was_running(container) {
            plan.risks.push(format!(
                "{name} is not in the compose files, so it is stopped and not replaced"
            ));
        }
        if container.0["HostConfig"]["AutoRemove"] == true {
            plan.errors.push(format!(
                "Docker would delete {name} when it stops; recreate it without --rm"
            ));
        }

        let is_failing = state["Restarting"] == true || state["Health"]["Status"] == "unhealthy";
        if state["Paused"] == true {
            plan.errors.push(format!("{name} is paused; unpause or stop it"));
        } else if container.is_running() && is_failing {
            plan.risks.push(format!("{name} is failing in Docker, so the stack may not become healthy; repair or stop it"));
        }

        // An interrupted attempt may have disabled the restart policy, so use the policy it
        // recorded.
        let recorded = facts.recorded(container).filter(|_| !container.has_restart_policy());
        let grace = spec.and_then(|spec| spec.task().container().stop_grace_period.as_ref());
        plan.container_ids.insert(container.id().to_owned());
        plan.containers.push(Original {
            name: name.to_owned(),
            was_running: facts.was_running(container),
            restart_policy: recorded
                .map_or(container.restart_policy(), |original| &original.restart_policy)
                .clone(),
            level: spec.map_or(levels.len(), |spec| levels[spec.name.as_str()]),
            grace_seconds: grace.map(|period| period.seconds + i64::from(period.nanos > 0)),
        });
    }
}
