//! Converts the `deploy:` section of a service.

use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{EndpointMode, Resources, RestartCondition, ServiceSpec, TaskSpec};

use super::{device, generic_resources, ineffective, placement, update};
use crate::diagnostic::Log;
use crate::mapping_reader::{Section, parse_int};
use crate::stack::ProjectIndex;
use crate::value_error::ValueError;

/// Converts all `deploy:` attributes except the mode and replica count.
pub(super) fn read(
    names: &ProjectIndex<'_>,
    mut deploy: Section<'_>,
    spec: &mut ServiceSpec,
    task: &mut TaskSpec,
    log: &mut Log,
) {
    spec.labels = deploy.labels("labels");
    let mode = deploy.parsed("endpoint_mode", log, |text| match text {
        "vip" => Ok(EndpointMode::Vip),
        "dnsrr" => Ok(EndpointMode::Dnsrr),
        other => Err(format!("invalid endpoint mode {other:?}: expected vip or dnsrr")),
    });
    spec.set_endpoint_mode(mode.unwrap_or(EndpointMode::Vip));

    if let Some(section) = deploy.subsection("resources") {
        resources(section, task, log);
    }

    let mode = spec.mode.as_ref().and_then(|mode| mode.mode.as_ref());
    let is_job = matches!(mode, Some(Mode::ReplicatedJob(_) | Mode::GlobalJob(_)));
    let replicas = match mode {
        Some(Mode::Replicated(mode)) => Some(mode.replicas),
        _ => None,
    };
    if let Some(section) = deploy.subsection("restart_policy") {
        restart(section, task, is_job, log);
    }
    if let Some(location) = deploy.location_of("x-shoal-timeout").filter(|_| !is_job) {
        let path = deploy.key_path("x-shoal-timeout");
        log.error(location, format!("{path}: requires mode replicated-job or global-job"));
    }
    spec.job_timeout = deploy.duration("x-shoal-timeout");

    task.placement = placement::read(names, &mut deploy, log);
    task.priority = deploy.parsed("x-shoal-priority", log, priority).unwrap_or(0);
    spec.update = update::read(&mut deploy, update::UPDATE, replicas, log);
    spec.rollback = update::read(&mut deploy, update::ROLLBACK, replicas, log);

    ineffective::check(&deploy, spec, task, log);
    deploy.finish(log);
}

fn priority(text: &str) -> Result<i32, ValueError> {
    text.parse().map_err(|_| ValueError::Priority(text.to_owned()))
}

/// Converts `resources:`. Its limits override those of the service's own attributes.
fn resources(mut section: Section<'_>, task: &mut TaskSpec, log: &mut Log) {
    if let Some(limits) = section.subsection("limits") {
        let container = task.container.get_or_insert_default();
        let own = container.limits.get_or_insert_default();
        let mut limited =
            Resources { nano_cpus: own.nano_cpus, memory_bytes: own.memory_bytes, pids: own.pids };
        read_resources(limits, &mut limited, log);
        own.nano_cpus = limited.nano_cpus;
        own.memory_bytes = limited.memory_bytes;
        own.pids = limited.pids;
    }

    if let Some(mut reserved) = section.subsection("reservations") {
        task.generic_reservations = generic_resources::read(&mut reserved, log);
        let container = task.container.get_or_insert_default();
        device::read_requests(&mut reserved, "devices", container, log);
        read_resources(reserved, task.reservations.get_or_insert_default(), log);
    }
    section.finish(log);
}

/// Copies the CPU, memory and PID values into `amounts`. Zero means unset and is skipped.
fn read_resources(mut section: Section<'_>, amounts: &mut Resources, log: &mut Log) {
    let positive = |amount: Option<i64>| amount.filter(|amount| *amount > 0);
    if let Some(cpus) = positive(section.parsed("cpus", log, cpus)) {
        amounts.nano_cpus = cpus;
    }
    if let Some(bytes) = positive(section.parsed("memory", log, bytes)) {
        amounts.memory_bytes = bytes;
    }
    if let Some(pids) = positive(section.parsed("pids", log, parse_int::<i64>)) {
        amounts.pids = pids;
    }
    section.finish(log);
}

fn restart(mut section: Section<'_>, task: &mut TaskSpec, is_job: bool, log: &mut Log) {
    let policy = task.restart.get_or_insert_default();
    let condition = section.parsed("condition", log, |text| match text {
        "any" | "always" | "unless-stopped" if is_job => Err(format!(
            "{text} is not valid for a job, whose tasks never restart after succeeding; use \
             on-failure or none"
        )),
        "any" | "always" | "unless-stopped" => Ok(RestartCondition::Any),
        "on-failure" => Ok(RestartCondition::OnFailure),
        "none" | "no" => Ok(RestartCondition::None),
        other => Err(format!("invalid condition {other:?}: expected any, on-failure or none")),
    });
    if let Some(condition) = condition {
        policy.set_condition(condition);
    }

    policy.delay = section.duration("delay");
    policy.window = section.duration("window");
    if let Some(attempts) = section.parsed("max_attempts", log, parse_int::<u32>) {
        policy.max_attempts = attempts;
    }
    section.finish(log);
}

/// Parses a CPU count such as `0.5` into nano-CPUs.
pub(super) fn cpus(text: &str) -> Result<i64, ValueError> {
    match text.parse::<f64>() {
        Ok(cpus) if (0.0..=100_000.0).contains(&cpus) => Ok((cpus * 1e9).round() as i64),
        _ => Err(ValueError::invalid("CPU count", text, "a number such as 0.5")),
    }
}

/// Parses a byte count. Negative values mean unlimited and become 0.
pub(crate) fn bytes(text: &str) -> Result<i64, ValueError> {
    parse_int::<i64>(text).map(|bytes| bytes.max(0))
}
