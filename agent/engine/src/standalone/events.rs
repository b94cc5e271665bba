//! Emits the Docker-compatible events of standalone containers.

use std::sync::Arc;

use shoal_proto::api::time::system_time;
use shoal_proto::v1::{ContainerRecord, ContainerStateInfo, ContainerStatus, Health, Mount};

use super::{StandaloneContainer, StandaloneContainers, Target, lock};
use crate::node::EventLog;
use crate::{container, task};

impl StandaloneContainers {
    pub(crate) fn history(&self) -> &Arc<EventLog> {
        &self.node().events
    }

    /// Records an event of a standalone container.
    pub(crate) fn emit_event(
        &self,
        container: &StandaloneContainer,
        action: &str,
        more: &[(&str, String)],
    ) {
        self.emit_record_event(&lock(&container.record), action, more);
    }

    /// Records an event of a standalone container or a task's container.
    pub(crate) fn emit_target_event(&self, target: &Target, action: &str, more: &[(&str, String)]) {
        match target {
            Target::Standalone(container) => self.emit_event(container, action, more),
            Target::Task(task) => task::emit_event(&self.node().events, task, action, more),
        }
    }

    fn emit_record_event(&self, record: &ContainerRecord, action: &str, more: &[(&str, String)]) {
        let Some(config) = &record.config else { return };
        let Some(spec) = &config.spec else { return };
        let container = (record.id.as_str(), config.name.as_str());
        self.history().add_container(action, container, &spec.image, spec.labels.clone(), more);
    }

    /// Records the events for a container's state change.
    pub(super) fn emit_state_events(&self, record: &ContainerRecord, before: &ContainerStateInfo) {
        for (action, more) in record.state.iter().flat_map(|after| changes(before, after)) {
            if action == "start" {
                self.emit_volume_events("mount", record);
            }
            self.emit_record_event(record, &action, &more);
            if action == "oom" {
                self.report_oom_kills(record);
            }
            if action == "die" {
                self.emit_volume_events("unmount", record);
            }
        }
    }

    fn emit_volume_events(&self, action: &str, record: &ContainerRecord) {
        for (name, mount) in self.mounted_volumes(record) {
            let all = [
                ("container", record.id.as_str()),
                ("destination", mount.target.as_str()),
                ("propagation", mount.propagation.as_str()),
                ("read/write", if mount.read_only { "false" } else { "true" }),
            ];
            // An unmount names only the container.
            let attributes = if action == "mount" { &all[..] } else { &all[..1] };
            self.history().add_volume(action, &name, attributes);
        }
    }

    /// Returns the name and the mount of each volume of a container.
    pub(super) fn mounted_volumes(&self, record: &ContainerRecord) -> Vec<(String, Mount)> {
        let image = serde_json::from_str(&record.image_config).unwrap_or_default();
        let mounts =
            container::mounts_of(&self.node().volumes, &record.id, record.config().spec(), &image);
        let mounts = mounts.unwrap_or_default();
        let name = |mount: &Mount| container::volume(&self.node().volumes, &record.id, mount);
        mounts.into_iter().filter_map(|mount| Some((name(&mount)?, mount))).collect()
    }

    /// Records an event for each network that `record` is attached to and `other` is not.
    pub(super) fn emit_network_events(
        &self,
        action: &str,
        record: &ContainerRecord,
        other: Option<&ContainerRecord>,
    ) {
        let networks = |record: &ContainerRecord| -> Vec<(String, String)> {
            let all = self.current_attachments(record).into_iter();
            let active = all.filter_map(|(_, attachment)| attachment.filter(|_| record.attached));
            active
                .map(|attachment| (attachment.network.id.clone(), attachment.network.name.clone()))
                .collect()
        };

        let unchanged = other.map(networks).unwrap_or_default();
        for (id, name) in networks(record).iter().filter(|network| !unchanged.contains(network)) {
            let container = ("container".to_owned(), record.id.clone());
            let cluster = self.node().cluster.borrow();
            let spec = cluster
                .network_objects
                .iter()
                .find(|network| network.id == *id)
                .and_then(|network| network.spec.as_ref());
            let driver =
                ("type".to_owned(), spec.map_or("bridge", |spec| spec.driver()).to_owned());
            self.history().add("network", action, (id, name), [container, driver]);
        }
    }
}

/// An event's action and attributes.
type Change = (String, Vec<(&'static str, String)>);

/// Returns the events for the transition between two states.
fn changes(before: &ContainerStateInfo, after: &ContainerStateInfo) -> Vec<Change> {
    use ContainerStatus::{Exited, Paused, Restarting, Running};
    let plain = |action: &str| (action.to_owned(), Vec::new());
    let mut changes = match (before.status(), after.status()) {
        (Running, Paused) => vec![plain("pause")],
        (Paused, Running) => vec![plain("unpause")],
        (Running | Paused, Exited | Restarting) => {
            let mut died = ("die".to_owned(), vec![("exitCode", after.exit_code.to_string())]);
            if let Some((start, end)) = after.started_at.zip(after.finished_at) {
                let took =
                    system_time(&end).duration_since(system_time(&start)).unwrap_or_default();
                died.1.push(("execDuration", took.as_secs().to_string()));
            }
            vec![died]
        }
        (before, Running) if before != Running => vec![plain("start")],
        _ => Vec::new(),
    };

    if let Some(kills) = after.oom_kills
        && let added @ 1.. = kills.added_since(before.oom_kills)
    {
        changes.insert(0, ("oom".to_owned(), kills.event_attributes(added)));
    }

    // An exit emits no separate health event.
    let has_exited = matches!(after.status(), Exited | Restarting);
    if before.health() != after.health() && !has_exited {
        match after.health() {
            Health::Healthy => changes.push(plain("health_status: healthy")),
            Health::Unhealthy => changes.push(plain("health_status: unhealthy")),
            Health::None | Health::Starting => {}
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_changes_emit_docker_events() {
        let state = |status: ContainerStatus| {
            let mut state = ContainerStateInfo { exit_code: 3, ..ContainerStateInfo::default() };
            state.set_status(status);
            state
        };
        use ContainerStatus::{Created, Exited, Paused, Restarting, Running};
        for (before, after, expected) in [
            (Created, Running, "start"),
            (Restarting, Running, "start"),
            (Running, Running, ""),
            (Running, Paused, "pause"),
            (Paused, Running, "unpause"),
            (Running, Exited, "die"),
            (Running, Restarting, "die"),
            (Restarting, Exited, ""),
            (Created, Created, ""),
        ] {
            let changes = changes(&state(before), &state(after));
            let actions: Vec<&str> = changes.iter().map(|(action, _)| action.as_str()).collect();
            assert_eq!(actions.join(" "), expected, "{before:?} {after:?}");
        }
        let with = |status, health: Health| {
            let mut state = state(status);
            state.set_health(health);
            state
        };
        let healthy = with(Running, Health::Healthy);
        for (after, expected) in [
            (with(Running, Health::Unhealthy), "health_status: unhealthy"),
            (with(Exited, Health::Unhealthy), "die"),
        ] {
            let changes = changes(&healthy, &after);
            assert_eq!(changes.iter().map(|(action, _)| action).collect::<Vec<_>>(), [expected]);
        }
        let oom_kills = Some(shoal_proto::v1::OomKills { count: 1, ..Default::default() });
        let killed = ContainerStateInfo { oom_kills, ..state(Exited) };
        let survivor = ContainerStateInfo { oom_kills, ..state(Running) };
        assert_eq!(changes(&state(Running), &survivor)[0].0, "oom");
        assert_eq!(changes(&survivor, &killed)[0].0, "die");
        let changes = changes(&state(Running), &killed);
        assert_eq!(changes[0].0, "oom");
        assert_eq!(changes[1].1, [("exitCode", "3".to_owned())]);
    }
}
