//! Rejects placement rules that are malformed or unsatisfiable.

use std::collections::BTreeMap;

use shoal_proto::v1::{ContainerLimits, Resources, ServiceSpec, TaskSpec};

use super::{SpecError, invalid};
use crate::rules::name::is_name;
use crate::rules::placement::{Constraint, Subject, contradiction};

pub(super) fn check(object: &str, spec: &ServiceSpec, task: &TaskSpec) -> Result<(), SpecError> {
    let placement = task.placement();
    for constraint in &placement.constraints {
        constraint.parse::<Constraint>().map_err(|error| invalid(object, error.to_string()))?;
    }
    if let Some(message) = contradiction(&placement.constraints) {
        return Err(invalid(object, message));
    }

    for level in &placement.spread {
        level
            .parse::<Subject>()
            .map_err(|error| invalid(object, format!("spread over {level:?}: {error}")))?;
    }
    check_affinities(object, task)?;
    for platform in &placement.platforms {
        if platform.os.is_empty() && platform.architecture.is_empty() {
            return Err(invalid(object, "a platform has neither os nor architecture"));
        }
    }

    let limits = task.container.as_ref().and_then(|container| container.limits.clone());
    check_resources(object, &limits.unwrap_or_default(), &task.reservations.unwrap_or_default())?;

    let is_global = spec.mode.as_ref().and_then(|mode| mode.mode.as_ref()).is_some_and(|mode| {
        use shoal_proto::v1::service_mode::Mode;
        matches!(mode, Mode::Global(_) | Mode::GlobalJob(_))
    });
    if is_global && (placement.max_replicas_per_node > 0 || !placement.spread.is_empty()) {
        let rule = "max_replicas_per_node and spread preferences cannot be used with a global service, \
             which runs one task on each node";
        return Err(invalid(object, rule));
    }
    Ok(())
}

fn check_affinities(object: &str, task: &TaskSpec) -> Result<(), SpecError> {
    let mut required: BTreeMap<(&str, &str), bool> = BTreeMap::new();
    for affinity in &task.placement().affinities {
        let word = if affinity.anti { "anti-affinity" } else { "affinity" };
        if !is_name(&affinity.service) {
            let rule = format!("{word} to {:?}: invalid service name", affinity.service);
            return Err(invalid(object, rule));
        }
        if !affinity.topology.is_empty() {
            affinity.topology.parse::<Subject>().map_err(|error| {
                invalid(object, format!("{word} to {}: {error}", affinity.service))
            })?;
        }
        if affinity.preferred {
            continue;
        }

        let key = (affinity.service.as_str(), affinity.topology.as_str());
        if required.insert(key, affinity.anti).is_some_and(|other| other != affinity.anti) {
            let rule = format!(
                "affinity and anti-affinity to {} contradict each other: no node can satisfy both",
                affinity.service
            );
            return Err(invalid(object, rule));
        }
    }
    Ok(())
}

fn check_resources(
    object: &str,
    limits: &ContainerLimits,
    reserved: &Resources,
) -> Result<(), SpecError> {
    let pairs = [
        ("cpus", limits.nano_cpus, reserved.nano_cpus),
        ("memory", limits.memory_bytes, reserved.memory_bytes),
        ("pids", limits.pids, reserved.pids),
    ];
    for (name, limit, reserved) in pairs {
        if limit < 0 || reserved < 0 {
            return Err(invalid(
                object,
                format!("{name}: limits and reservations must not be negative"),
            ));
        }
        if limit > 0 && reserved > limit {
            let rule = format!("{name}: the reservation must not exceed the limit");
            return Err(invalid(object, rule));
        }
    }
    Ok(())
}
