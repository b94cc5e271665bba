//! Formats a service like `docker service inspect --pretty`.

use std::collections::BTreeMap;

use shoal_proto::api::time::std_duration;
use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    Affinity, ConcurrencyPolicy, ContainerSpec, EndpointMode, MountType, PayloadKind,
    PlacementStrategy, PortSpec, PublishMode, Resources, RestartCondition, Service, ServiceCounts,
    ServiceSpec, TaskSpec, UpdateConfig, UpdateFailureAction, UpdateOrder, UpdateState,
    VolumeReplicas,
};
use shoal_proto::{ByteSize, ProtoDuration};

use super::super::mode;
use super::super::options::port::published;
use crate::ui::detail_view::DetailView;
use crate::ui::time;

/// Renders a service. `networks` maps network IDs to names.
pub(super) fn page(
    service: &Service,
    counts: &ServiceCounts,
    networks: &BTreeMap<String, String>,
) -> String {
    let mut page = DetailView::default();
    let spec = service.spec();
    let task = spec.task();

    page.field("ID", &service.id);
    page.field("Name", &spec.name);
    page.list("Labels", pairs(&spec.labels));
    if service.is_stopped() {
        page.field("State", "stopped");
    }
    page.field("Service Mode", mode::name(spec));
    page.field("Semantics", task.semantics());
    page.field("On Unhealthy", task.on_unhealthy());
    if spec.cloud_metadata.unwrap_or(service.keeps_cloud_metadata) {
        page.field("Cloud Metadata", "allowed");
    }

    page.section("Tasks", |page| task_counts(page, service, spec, counts));
    page.section("Schedule", |page| schedule(page, service, spec));
    page.section("Update Status", |page| update_status(page, service));
    page.section("Placement", |page| {
        placement(page, task);
        page.list("Imposed Constraints", service.imposed_constraints.iter().cloned());
        image_platforms(page, service);
    });

    page.section("Update Config", |page| rollout(page, spec.update.as_ref()));
    page.section("Image Updates", |page| image_updates(page, spec));
    page.section("Rollback Config", |page| rollout(page, spec.rollback.as_ref()));
    page.section("Restart Policy", |page| restart(page, task));

    let container = task.container();
    page.section("Container", |page| {
        container_fields(page, container);
        page.field("DNS Servers", container.dns.join(", "));
        page.field("DNS Search", container.dns_search.join(", "));
        page.field("DNS Options", container.dns_options.join(", "));
    });
    page.section("Mounts", |page| mounts(page, container));
    for (head, kind) in [
        ("Secrets", PayloadKind::Secret),
        ("Configs", PayloadKind::Config),
        ("Files", PayloadKind::Files),
    ] {
        page.section(head, |page| payloads(page, container, kind));
    }
    page.section("Resources", |page| reservations_and_limits(page, task));

    page.field("Networks", attached_networks(task, networks));
    page.field("Endpoint Mode", endpoint_mode(spec));
    page.list("Ports", service.ports.iter().map(port));
    page.list("Routes", spec.routes.iter().map(|route| format!("{}{}", route.host, route.path)));
    page.into_text()
}

fn image_platforms(page: &mut DetailView, service: &Service) {
    let image = &service.spec().task().container().image;
    let entries = service.image_platforms.iter().filter(|entry| entry.image == *image);
    page.list(
        "Image Platforms",
        entries.flat_map(|entry| &entry.platforms).map(ToString::to_string),
    );
}

fn image_updates(page: &mut DetailView, spec: &ServiceSpec) {
    let Some(policy) = &spec.image_update else { return };
    page.field("Mode", policy.mode().name());
    page.field("Interval", duration(policy.interval.as_ref()));
    page.field("Schedule", &policy.schedule);
    page.field("Time Zone", &policy.time_zone);
    page.field("Window", duration(policy.window.as_ref()));
}

fn reservations_and_limits(page: &mut DetailView, task: &TaskSpec) {
    page.section("Reservations", |page| {
        resources(page, &task.reservations.unwrap_or_default());
        for reserved in &task.generic_reservations {
            page.field(&reserved.kind, reserved.count);
        }
    });

    page.section("Limits", |page| {
        let limits = task.container().limits();
        let amounts = Resources {
            nano_cpus: limits.nano_cpus,
            memory_bytes: limits.memory_bytes,
            pids: limits.pids,
        };
        resources(page, &amounts);
    });
}

/// Describes the task's networks. `names` maps network IDs to names.
fn attached_networks(task: &TaskSpec, names: &BTreeMap<String, String>) -> String {
    let mode = &task.container().network_mode;
    if !mode.is_empty() {
        return mode.clone();
    }

    let attached = task.networks.iter().map(|attached| {
        let name = names.get(&attached.network_id).unwrap_or(&attached.network_id);
        match attached.aliases.is_empty() {
            true => name.clone(),
            false => format!("{name} (as {})", attached.aliases.join(", ")),
        }
    });
    attached.collect::<Vec<_>>().join(", ")
}

fn endpoint_mode(spec: &ServiceSpec) -> &'static str {
    match spec.endpoint_mode() {
        EndpointMode::Vip if spec.sticky => "vip, sticky",
        EndpointMode::Vip => "vip",
        EndpointMode::Dnsrr => "dnsrr",
    }
}

fn pairs(map: &BTreeMap<String, String>) -> Vec<String> {
    map.iter().map(|(name, value)| format!("{name}={value}")).collect()
}

fn duration(value: Option<&ProtoDuration>) -> String {
    value.map(|value| format!("{:?}", std_duration(value))).unwrap_or_default()
}

/// Formats a number, or returns an empty string for 0 so that the field is omitted.
fn omit_zero(number: u64) -> String {
    if number == 0 { String::new() } else { number.to_string() }
}

fn task_counts(
    page: &mut DetailView,
    service: &Service,
    spec: &ServiceSpec,
    counts: &ServiceCounts,
) {
    page.field("Running", mode::replicas(service, counts));
    if counts.updated != counts.running {
        page.field("Up To Date", counts.updated);
    }
    match spec.mode.as_ref().and_then(|mode| mode.mode.as_ref()) {
        Some(Mode::Replicated(mode)) => page.field("Replicas", mode.replicas),
        Some(Mode::ReplicatedJob(mode)) => {
            page.field("Max Concurrent", omit_zero(mode.max_concurrent));
            page.field("Total Completions", mode.total_completions);
        }
        Some(Mode::Global(_) | Mode::GlobalJob(_)) | None => {}
    }

    page.field("Timeout", duration(spec.job_timeout.as_ref()));

    let Some(job) = service.job.as_ref().filter(|job| job.iteration > 0) else { return };
    page.field("Run", job.iteration);
    page.field("Began", time::ago(job.started_at.as_ref()));
    page.field("Ended", time::ago(job.ended_at.as_ref()));
    // A scheduled job has its message in the "Schedule" section.
    if spec.schedule.is_none() {
        page.field("Message", &job.message);
    }
}

fn schedule(page: &mut DetailView, service: &Service, spec: &ServiceSpec) {
    let Some(schedule) = &spec.schedule else { return };
    page.field("Cron", &schedule.cron);
    page.field(
        "Time Zone",
        if schedule.time_zone.is_empty() { "UTC" } else { &schedule.time_zone },
    );
    page.field(
        "Concurrency",
        match schedule.concurrency() {
            ConcurrencyPolicy::Forbid => "forbid",
            ConcurrencyPolicy::Allow => "allow",
            ConcurrencyPolicy::Replace => "replace",
        },
    );

    page.field("Starting Deadline", duration(schedule.starting_deadline.as_ref()));
    page.field("Suspended", schedule.suspended);

    let job = service.job.clone().unwrap_or_default();
    page.field("Last Due", job.due_at.as_ref().map(time::rfc3339).unwrap_or_default());
    page.field("Next Run", job.next_at.as_ref().map(time::rfc3339).unwrap_or_default());
    page.field("Message", &job.message);
}

fn update_status(page: &mut DetailView, service: &Service) {
    let update = service.update.clone().unwrap_or_default();
    if update.state() == UpdateState::None {
        return;
    }
    page.field("State", update.state());
    page.field("Started", time::ago(update.started_at.as_ref()));
    page.field("Ended", time::ago(update.ended_at.as_ref()));
    page.field("Message", &update.message);

    // The message of a failed update already has its verdict.
    let verdict = update.traffic.filter(|verdict| !verdict.is_failure());
    match update.describe_hold() {
        Some(hold) => page.field("Hold", hold),
        None => page.field("Traffic", verdict.map(|found| found.to_string()).unwrap_or_default()),
    }
}

fn placement(page: &mut DetailView, task: &TaskSpec) {
    let placement = task.placement();
    page.list("Constraints", placement.constraints.iter().cloned());
    page.list("Preferences", placement.spread.iter().map(|level| format!("spread={level}")));
    page.field("Max Replicas Per Node", omit_zero(placement.max_replicas_per_node));
    if placement.strategy() == PlacementStrategy::Pack {
        page.field("Strategy", "pack");
    }
    page.list("Affinities", placement.affinities.iter().map(affinity));
    page.list("Platforms", placement.platforms.iter().map(ToString::to_string));
    if task.priority != 0 {
        page.field("Priority", task.priority);
    }
    if task.fenced {
        page.field("Fenced", true);
    }
}

fn affinity(affinity: &Affinity) -> String {
    let side = if affinity.anti { "away from" } else { "near" };
    let detail = match affinity.topology.as_str() {
        "" => String::new(),
        topology => format!(" by {topology}"),
    };
    let preferred = if affinity.preferred { " (preferred)" } else { "" };
    format!("{side} {}{detail}{preferred}", affinity.service)
}

fn rollout(page: &mut DetailView, config: Option<&UpdateConfig>) {
    let Some(config) = config else { return };
    page.field(
        "Parallelism",
        match config.parallelism {
            None => "1".to_owned(),
            Some(0) => "all".to_owned(),
            Some(number) => number.to_string(),
        },
    );

    page.field("Delay", duration(config.delay.as_ref()));
    page.field(
        "On Failure",
        match config.failure_action() {
            UpdateFailureAction::Pause => "pause",
            UpdateFailureAction::Continue => "continue",
            UpdateFailureAction::Rollback => "rollback",
        },
    );

    page.field("Monitoring Period", duration(config.monitor.as_ref()));
    page.field("Max Failure Ratio", config.max_failure_ratio);
    page.field(
        "Order",
        match config.order() {
            UpdateOrder::StopFirst => "stop-first",
            UpdateOrder::StartFirst => "start-first",
        },
    );
    page.field("Progress Deadline", duration(config.progress_deadline.as_ref()));
    if let Some(canary) = config.canary {
        let length = canary.duration.map_or("approval".to_owned(), |set| duration(Some(&set)));
        page.field("Canary", format!("{} for {length}", canary.replicas));
    }
}

fn restart(page: &mut DetailView, task: &TaskSpec) {
    let policy = task.restart.unwrap_or_default();
    page.field(
        "Condition",
        match policy.condition() {
            RestartCondition::Any => "any",
            RestartCondition::OnFailure if policy.require_successful_start => {
                "on-failure, after a successful start"
            }
            RestartCondition::OnFailure => "on-failure",
            RestartCondition::None => "none",
        },
    );
    page.field("Delay", duration(policy.delay.as_ref()));
    page.field("Max Attempts", omit_zero(policy.max_attempts.into()));
    page.field("Window", duration(policy.window.as_ref()));
}

fn container_fields(page: &mut DetailView, container: &ContainerSpec) {
    page.field("Image", &container.image);
    if container.overrides_command() {
        page.field("Entrypoint", container.command.join(" "));
    }
    page.field("Args", container.args.join(" "));
    page.list("Env", container.env.iter().cloned());
    page.list("Labels", pairs(&container.labels));
    page.field("Dir", &container.working_dir);
    page.field("User", &container.user);
    page.field("Groups", container.group_add.join(", "));
    page.field("Hostname", &container.hostname);
    page.list("Hosts", container.extra_hosts.iter().cloned());

    for (name, is_set) in
        [("Init", container.init), ("Read Only", container.read_only), ("TTY", container.tty)]
    {
        if is_set {
            page.field(name, true);
        }
    }

    page.field("Stop Signal", &container.stop_signal);
    page.field("Stop Grace Period", duration(container.stop_grace_period.as_ref()));
    page.field("Added Capabilities", container.cap_add.join(", "));
    page.field("Dropped Capabilities", container.cap_drop.join(", "));
    page.list("Sysctls", pairs(&container.sysctls));

    if let Some(check) = &container.healthcheck {
        page.section("Health Check", |page| {
            page.field("Command", check.test.join(" "));
            page.field("HTTP", &check.http);
            page.field("Interval", duration(check.interval.as_ref()));
            page.field("Timeout", duration(check.timeout.as_ref()));
            page.field("Start Period", duration(check.start_period.as_ref()));
            page.field("Start Interval", duration(check.start_interval.as_ref()));
            page.field("Retries", omit_zero(check.retries.into()));
        });
    }
}

fn mounts(page: &mut DetailView, container: &ContainerSpec) {
    for mount in &container.mounts {
        let kind = match mount.r#type() {
            MountType::Volume => "volume",
            MountType::Bind => "bind",
            MountType::Tmpfs => "tmpfs",
            MountType::Image => "image",
        };
        page.section(&format!("Target {}", mount.target), |page| {
            page.field("Source", &mount.source);
            page.field("Type", kind);
            page.field("Read Only", mount.read_only);
            if mount.disposable {
                page.field("Disposable", true);
            }
            if mount.shared_storage {
                page.field("Shared Storage", true);
            }
            match mount.replicas() {
                VolumeReplicas::Unspecified => {}
                VolumeReplicas::Shared => page.field("Replicas", "shared"),
                VolumeReplicas::Separate => page.field("Replicas", "separate"),
            }
        });
    }
}

fn payloads(page: &mut DetailView, container: &ContainerSpec, kind: PayloadKind) {
    for used in container.payloads.iter().filter(|used| used.kind() == kind) {
        let detail = match used.env.as_str() {
            "" => format!("Target {}", used.target),
            variable => format!("Variable {variable}"),
        };
        page.section(&detail, |page| {
            page.field("Source", &used.name);
            if used.uid.or(used.gid).is_some() {
                // An unset UID or GID defaults to that of the container's user.
                let id_or_empty = |id: Option<u32>| id.map(|id| id.to_string()).unwrap_or_default();
                page.field("Owner", format!("{}:{}", id_or_empty(used.uid), id_or_empty(used.gid)));
            }
            if used.mode != 0 {
                page.field("Mode", format!("{:04o}", used.mode));
            }
        });
    }
}

fn resources(page: &mut DetailView, amounts: &Resources) {
    if amounts.nano_cpus > 0 {
        page.field("CPU", amounts.nano_cpus as f64 / 1e9);
    }
    if amounts.memory_bytes > 0 {
        page.field("Memory", ByteSize(amounts.memory_bytes.unsigned_abs()));
    }
    page.field("Processes", omit_zero(amounts.pids.unsigned_abs()));
}

fn port(port: &PortSpec) -> String {
    let mode = match port.mode() {
        PublishMode::Ingress => "ingress",
        PublishMode::Host => "host",
    };
    let header = if port.proxy_protocol { ", proxy protocol" } else { "" };
    format!("{} ({mode}{header})", published(port))
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{PayloadReference, ReplicatedMode, ServiceMode, UpdateStatus};

    use shoal_proto::v1::ContainerLimits;

    use super::*;

    #[test]
    fn shows_configured_fields() {
        let mut secret = PayloadReference {
            name: "key".to_owned(),
            target: "/run/secrets/key".to_owned(),
            mode: 0o400,
            ..PayloadReference::default()
        };
        secret.set_kind(PayloadKind::Secret);
        let container = ContainerSpec {
            image: "web:1".to_owned(),
            payloads: vec![secret],
            limits: Some(ContainerLimits { nano_cpus: 500_000_000, ..ContainerLimits::default() }),
            ..ContainerSpec::default()
        };
        let mode = Mode::Replicated(ReplicatedMode { replicas: 2 });
        let spec = ServiceSpec {
            name: "web".to_owned(),
            mode: Some(ServiceMode { mode: Some(mode) }),
            task: Some(TaskSpec { container: Some(container), ..TaskSpec::default() }),
            ..ServiceSpec::default()
        };
        let mut update =
            UpdateStatus { message: "it failed".to_owned(), ..UpdateStatus::default() };
        update.set_state(UpdateState::Paused);
        let service = Service {
            id: "s1".to_owned(),
            spec: Some(spec),
            update: Some(update),
            ..Service::default()
        };
        let text = page(&service, &ServiceCounts::default(), &BTreeMap::new());
        for lines in [
            "ID: s1\nName: web\nService Mode: replicated\nSemantics: Swarm\nOn Unhealthy: restart\n",
            "Tasks:\n Running: 0/0\n Replicas: 2\n",
            "Update Status:\n State: paused\n Message: it failed\n",
            "Secrets:\n Target /run/secrets/key:\n  Source: key\n  Mode: 0400\n",
            "Resources:\n Limits:\n  CPU: 0.5\n",
        ] {
            assert!(text.contains(lines), "{text}");
        }
        assert!(!text.contains("Configs"), "{text}");
    }
}
