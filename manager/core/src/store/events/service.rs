//! The events of a service. They name the settings that have changed, but not their values, which may
//! be secret.

use shoal_proto::v1::{ContainerSpec, UpdateState};

use super::EntryBuilder;
use crate::store::{Service, ServiceMode, Store, cluster_protocol};

/// The first protocol version whose managers name the changed settings, and skip an update that has
/// nothing to say. All managers must number the same entries.
const FIRST_DETAILED_PROTOCOL: u32 = 12;

pub(super) fn describe(
    store: &Store,
    old: Option<&Service>,
    new: &Service,
) -> Option<EntryBuilder> {
    let builder = |action| EntryBuilder::new("service", action, new.id, &new.spec.name);
    let Some(old) = old else { return Some(builder("create").with("image", new.image())) };
    if new.removing {
        return (!old.removing).then(|| builder("remove"));
    }
    if old.spec == new.spec && old.update == new.update {
        let action = if new.is_stopped() { "stop" } else { "start" };
        return (old.is_stopped() != new.is_stopped()).then(|| builder(action));
    }

    let message = if old.update == new.update { "" } else { &new.update.message };
    let entry = builder("update")
        .change("image", old.image(), new.image())
        .change("replicas", replicas(old), replicas(new))
        .change("updatestate", update_state(old), update_state(new))
        .with("message", message);
    if cluster_protocol(store) < FIRST_DETAILED_PROTOCOL {
        return Some(entry);
    }

    let hold = new.update.describe_hold().filter(|_| old.update.hold != new.update.hold);
    let entry = entry.with("hold", hold.unwrap_or_default());
    entry.with("changed", changed_settings(old, new).join(", ")).if_any()
}

fn update_state(service: &Service) -> String {
    match service.update.state() {
        UpdateState::None => String::new(),
        state => state.to_string(),
    }
}

fn replicas(service: &Service) -> String {
    match service.mode() {
        ServiceMode::Replicated(replicas)
        | ServiceMode::ReplicatedJob { completions: replicas, .. } => replicas.to_string(),
        ServiceMode::Global | ServiceMode::GlobalJob => String::new(),
    }
}

/// Names the settings that differ, except the image and the replicas, which have their own attributes.
fn changed_settings(old: &Service, new: &Service) -> Vec<&'static str> {
    let has_own_attribute = old.image() != new.image() || replicas(old) != replicas(new);
    let (old, new) = (&*old.spec, &*new.spec);
    let (old_task, new_task) = (old.task(), new.task());
    let parts = [
        ("labels", old.labels != new.labels),
        ("ports", old.ports != new.ports),
        ("routes", old.routes != new.routes),
        ("dependencies", old.depends_on != new.depends_on),
        ("schedule", old.schedule != new.schedule),
        ("update policy", old.update != new.update || old.rollback != new.rollback),
        ("networks", old_task.networks != new_task.networks),
        ("placement", old_task.placement != new_task.placement),
        ("reservations", old_task.reservations != new_task.reservations),
        ("restart policy", old_task.restart != new_task.restart),
        ("forced restart", old_task.force_update != new_task.force_update),
    ];

    let parts =
        container_parts(old_task.container(), new_task.container()).into_iter().chain(parts);
    let mut changed: Vec<_> = parts.filter(|(_, differs)| *differs).map(|(part, _)| part).collect();
    if changed.is_empty() && old != new && !has_own_attribute {
        changed.push("other settings");
    }
    changed
}

fn container_parts(old: &ContainerSpec, new: &ContainerSpec) -> [(&'static str, bool); 8] {
    [
        ("environment", old.env != new.env),
        ("command", old.command != new.command || old.args != new.args),
        ("mounts", old.mounts != new.mounts),
        ("secrets or configs", old.payloads != new.payloads),
        ("health check", old.healthcheck != new.healthcheck),
        ("limits", old.limits != new.limits),
        ("user", old.user != new.user),
        ("container labels", old.labels != new.labels),
    ]
}
