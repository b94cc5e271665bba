//! The metrics that the leader exports about the cluster.

use std::collections::BTreeMap;
use std::fmt;

use shoal_core::orchestrator::counts;
use shoal_core::store::{Service, Store};
use shoal_proto::v1::{MirrorVerificationResult, NodeState, VolumeProtection};

use super::page::Page;
use super::task_events::TaskEvents;

pub(super) fn write(page: &mut Page<'_>, store: &Store, events: &TaskEvents) -> fmt::Result {
    let nodes = store.nodes().map(|node| {
        ([("node", &node.spec.name)], f64::from(node.status.state() == NodeState::Ready))
    });
    page.series("shoal_node_ready", "1 if the node sends heartbeats.", nodes)?;

    services(page, store, events)?;
    let pending = store.pending_tasks().count() as f64;
    page.value("shoal_scheduler_pending_tasks", "Tasks that are waiting for a node.", pending)?;
    let help = "Time from when a task may be scheduled until it has a node.";
    page.metric("shoal_scheduler_latency_seconds", help, &events.scheduling)?;

    backups(page, store)?;
    mirrors(page, store)?;
    mirror_verifications(page, store)?;

    let sources = store.git_sources().map(|source| {
        ([("stack", source.status.stack.as_str()), ("state", source.state().label())], 1.0)
    });
    page.series("shoal_git_source_state", "1 for the current state of a Git source.", sources)?;
    floating_addresses(page, store)?;

    let certificates =
        store.certificates().filter(|certificate| !certificate.unused).filter_map(|certificate| {
            Some((
                [("host", &certificate.status.host)],
                certificate.status.not_after?.seconds as f64,
            ))
        });
    let name = "shoal_ingress_certificate_expiry_timestamp_seconds";
    page.series(name, "Expiry of a host's certificate.", certificates)?;

    let mut alerts = BTreeMap::new();
    for alert in store.alerts() {
        let labels = [("condition", alert.condition.name()), ("severity", alert.severity.name())];
        *alerts.entry(labels).or_insert(0.0) += 1.0;
    }
    page.series("shoal_alerts_active", "Active built-in alerts.", alerts)
}

/// Returns the name of a service's stack, or an empty string.
pub(super) fn stack_name<'a>(store: &'a Store, service: &Service) -> &'a str {
    service.stack.and_then(|id| store.stack(id)).map_or("", |stack| stack.spec.name.as_str())
}

fn services(page: &mut Page<'_>, store: &Store, events: &TaskEvents) -> fmt::Result {
    let mut desired = Vec::new();
    let mut running = Vec::new();
    let mut restarts = Vec::new();
    let mut oom_kills = Vec::new();
    for service in store.services() {
        let labels =
            [("stack", stack_name(store, service)), ("service", service.spec.name.as_str())];
        let counts = counts(store, service);
        desired.push((labels, counts.desired as f64));
        running.push((labels, counts.running as f64));
        restarts.push((labels, events.restarts(service.id) as f64));
        oom_kills.push((labels, events.oom_kills(service.id) as f64));
    }
    page.series("shoal_service_replicas_desired", "Tasks that should be running.", desired)?;
    page.series("shoal_service_replicas_running", "Tasks that are running.", running)?;
    page.series(
        "shoal_service_oom_kills_total",
        "Processes killed for lack of memory.",
        oom_kills,
    )?;
    page.series("shoal_service_restarts_total", "Tasks replaced by the restart policy.", restarts)
}

fn floating_addresses(page: &mut Page<'_>, store: &Store) -> fmt::Result {
    let all = shoal_core::ingress::floating_address::statuses(store);
    let active = all.iter().map(|address| {
        ([("address", &address.address), ("node", &address.node)], f64::from(address.active))
    });
    page.series(
        "shoal_ingress_address_active",
        "1 if the node serves the floating address.",
        active,
    )?;
    let moves = all.iter().map(|address| ([("address", &address.address)], address.moves as f64));
    page.series("shoal_ingress_address_moves_total", "Moves of a floating address.", moves)
}

fn mirrors(page: &mut Page<'_>, store: &Store) -> fmt::Result {
    let all = shoal_core::view::mirrors(store);
    let mut protected = Vec::new();
    let mut states = Vec::new();
    let mut resyncs = Vec::new();
    let mut verifications = Vec::new();
    let mut filesystems = Vec::new();
    for (name, status) in &all {
        let volume = ("volume", name.as_str());
        let state = status.protection();
        protected.push(([volume], f64::from(state == VolumeProtection::Protected)));
        states.push(([volume, ("state", state.label())], 1.0));
        filesystems.push(([volume], f64::from(!status.filesystem_problem.is_empty())));

        let ratio = |percent: u32| ([volume], f64::from(percent) / 100.0);
        resyncs.extend(status.resync_percent.map(ratio));
        verifications.extend(status.verification_percent.map(ratio));
    }

    let help = "1 if a mirrored volume survives the loss of any one node.";
    page.series("shoal_volume_mirror_protected", help, protected)?;
    page.series("shoal_volume_mirror_state", "1 for the current state of a mirror.", states)?;
    page.series("shoal_volume_mirror_resync_ratio", "Progress of a running resync.", resyncs)?;
    let help = "Progress of a running verification.";
    page.series("shoal_volume_mirror_verification_ratio", help, verifications)?;
    let help = "1 if the filesystem has errors or cannot grow.";
    page.series("shoal_volume_mirror_filesystem_problem", help, filesystems)
}

fn mirror_verifications(page: &mut Page<'_>, store: &Store) -> fmt::Result {
    let mut results = Vec::new();
    let mut times = Vec::new();
    let mut differences = Vec::new();
    for record in store.volumes() {
        let Some(mirror) = &record.mirror else { continue };
        let last = mirror.verification.clone().unwrap_or_default();
        let result = match last.result() {
            MirrorVerificationResult::Unspecified => "none",
            MirrorVerificationResult::Equal => "equal",
            MirrorVerificationResult::Different => "different",
            MirrorVerificationResult::Repaired => "repaired",
        };

        let volume = ("volume", record.name.as_str());
        results.push(([volume, ("result", result)], 1.0));
        times.push(([volume], last.finished_at.unwrap_or_default().seconds as f64));
        differences.push(([volume], last.differing_bytes as f64));
    }

    let help = "1 for the result of the last verification.";
    page.series("shoal_volume_mirror_verification_result", help, results)?;
    let help = "End of the last verification, or 0 if there was none.";
    page.series("shoal_volume_mirror_verification_timestamp_seconds", help, times)?;
    let help = "Size of the differences that the last verification found.";
    page.series("shoal_volume_mirror_differing_bytes", help, differences)
}

fn backups(page: &mut Page<'_>, store: &Store) -> fmt::Result {
    // The backup of a volume to which nothing was written neither succeeds nor fails.
    let volumes = store.volumes().filter(|volume| {
        let status = &volume.backup;
        status.succeeded_at.is_some() || !status.error.is_empty() || status.too_large
    });
    let mut succeeded = BTreeMap::new();
    let mut failed = BTreeMap::new();
    for volume in volumes {
        let labels = [("volume", &volume.name), ("node", &volume.node_name)];
        succeeded.insert(labels, volume.backup.succeeded_at.unwrap_or_default().seconds as f64);
        failed.insert(labels, f64::from(!volume.backup.error.is_empty()));
    }
    let help = "Start of the last successful backup, or 0 if every attempt failed.";
    page.series("shoal_volume_backup_success_timestamp_seconds", help, succeeded)?;
    page.series("shoal_volume_backup_failed", "1 if the last backup failed.", failed)
}
