//! Warns about `deploy` settings that another setting makes ineffective, and drops those that the
//! managers would reject.

use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    PortSpec, PublishMode, RestartCondition, ServiceSpec, TaskSpec, UpdateOrder,
};

use crate::diagnostic::Log;
use crate::mapping_reader::Section;

pub(super) fn check(
    deploy: &Section<'_>,
    spec: &mut ServiceSpec,
    task: &mut TaskSpec,
    log: &mut Log,
) {
    let mut warn = |key: &str, rule: &str| {
        log.warn_at(deploy.location(), &deploy.key_path(key), &rule);
    };
    let mode = spec.mode.and_then(|mode| mode.mode);
    let is_job = matches!(mode, Some(Mode::ReplicatedJob(_) | Mode::GlobalJob(_)));
    let is_fixed = |port: &PortSpec| port.mode() == PublishMode::Host && !port.is_node_assigned();
    let has_fixed_port = spec.ports.iter().any(is_fixed);

    for (key, config) in
        [("update_config", &mut spec.update), ("rollback_config", &mut spec.rollback)]
    {
        if is_job && config.take().is_some() {
            warn(key, "has no effect: jobs are rerun instead of updated");
        }
        let starts_first = config.is_some_and(|config| config.order() == UpdateOrder::StartFirst);
        if starts_first && has_fixed_port {
            warn(
                key,
                "the old task stops first unless another node has the host port free; publish the \
                 port in ingress mode to update without downtime",
            );
        }
    }

    if let (Some(Mode::Global(_) | Mode::GlobalJob(_)), Some(placement)) =
        (mode, &mut task.placement)
    {
        let rule = "has no effect: a global service runs one task per node";
        if std::mem::take(&mut placement.max_replicas_per_node) > 0 {
            warn("placement.max_replicas_per_node", rule);
        }
        if !std::mem::take(&mut placement.spread).is_empty() {
            warn("placement.preferences", rule);
        }
    }

    if let Some(policy) = &mut task.restart
        && policy.condition() == RestartCondition::None
        && std::mem::take(&mut policy.max_attempts) > 0
    {
        warn("restart_policy.max_attempts", "has no effect with the condition none");
    }
}
