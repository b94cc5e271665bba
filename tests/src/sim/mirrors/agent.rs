//! A simulated agent. It runs the product's [`reconcile`] for each device, and models the tasks.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use shoal_core::store::Task;
use shoal_mirror::{Assignment, Driver, reconcile};
use shoal_proto::TaskId;
use shoal_proto::v1::{
    ClusterVolume, Inventory, MirrorCapability, MirrorDisk, MirrorPosition, MirrorReport,
    MirrorState, NodeCondition, TaskState, UnschedulableReason, VolumeCopy, VolumeMirror,
    VolumeState,
};
use shoal_proto::volume::mirror::STALL_TIMEOUT;

use super::drbd::overlay_address;
use super::timed::TimedResource;
use super::world::{Fault, World};
use super::{HOSTS, Time, node_id};

/// How often a device is reconciled although neither it nor its record has changed.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How often a connected device is reconciled.
const CONNECTED_INTERVAL: Duration = Duration::from_secs(1);
/// How long a host that shuts down waits for its mirrors to be handed over.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// A message from the leader.
#[derive(Clone, Default)]
pub(super) struct Assignments {
    pub(super) records: Vec<ClusterVolume>,
    pub(super) tasks: Vec<Arc<Task>>,
}

/// A message to the leader.
#[derive(Clone, Default)]
pub(super) struct Status {
    pub(super) inventory: Inventory,
    pub(super) tasks: BTreeMap<TaskId, TaskState>,
}

/// The agent's files about its volumes.
#[derive(Clone)]
pub(super) struct SavedFiles {
    records: Vec<ClusterVolume>,
    copies: BTreeMap<String, VolumeCopy>,
}

impl SavedFiles {
    /// Returns the epoch of the record of the volume `name`, or 0 if there is none.
    pub(super) fn epoch(&self, name: &str) -> u64 {
        let record = self.records.iter().find(|record| record.name == name);
        record.and_then(|record| record.mirror.as_ref()).map_or(0, |mirror| mirror.epoch)
    }
}

impl fmt::Display for SavedFiles {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mirrors = self.records.iter().flat_map(|record| &record.mirror);
        write!(formatter, "epochs {:?}", mirrors.map(|mirror| mirror.epoch).collect::<Vec<_>>())
    }
}

pub(super) struct Agent {
    host: usize,
    id: String,
    /// As in the product, these survive a reboot.
    assignments: Assignments,
    pub(super) status: Status,
    /// Whether the status has changed since it was last sent.
    pub(super) has_news: bool,
    reconcile_at: Time,
    /// Until when a restarted agent has a session, but does not supervise its devices yet.
    starting_until: Time,
    shutdown_deadline: Option<Time>,
    /// When the disk last completed a request.
    disk_responded_at: Time,
}

impl Agent {
    pub(super) fn new(host: usize) -> Self {
        let mut status = Status::default();
        status.inventory.mirror_capability = Some(MirrorCapability::default());
        let (id, assignments) = (node_id(host).to_string(), Assignments::default());
        Self {
            host,
            id,
            assignments,
            status,
            has_news: true,
            reconcile_at: Time::ZERO,
            starting_until: Time::ZERO,
            shutdown_deadline: None,
            disk_responded_at: Time::ZERO,
        }
    }

    pub(super) fn receive(&mut self, assignments: Assignments) {
        if self.assignments.records != assignments.records {
            self.reconcile_at = Time::ZERO;
        }
        self.assignments = assignments;
    }

    pub(super) fn saved_files(&self) -> SavedFiles {
        let copies = self.status.inventory.volumes.clone();
        SavedFiles { records: self.assignments.records.clone(), copies }
    }

    /// Goes back to earlier files. No task from that time starts again.
    pub(super) fn restore_files(&mut self, files: SavedFiles) {
        self.assignments = Assignments { records: files.records, tasks: Vec::new() };
        self.status.inventory.volumes = files.copies;
    }

    pub(super) fn step(&mut self, resources: &mut [TimedResource], world: &mut World) {
        if world.has(self.host, Fault::PowerCut) || world.has(self.host, Fault::AgentCrash) {
            self.status.inventory.mirrors.clear();
            (self.status.inventory.unschedulable_reason, self.shutdown_deadline) = (None, None);
            (self.starting_until, self.reconcile_at) =
                (world.now + world.rng.millis(0, 1500), Time::ZERO);
        }
        self.watch_disk(world);
        if world.now < self.starting_until {
            return;
        }

        let is_due = self.reconcile_at <= world.now;
        if is_due {
            self.reconcile_at = Time::MAX;
        }
        for resource in resources.iter_mut() {
            if world.can_reconcile(self.host) && (resource.has_event(self.host) || is_due) {
                self.supervise(resource, world);
            }
        }
        if !world.can_reconcile(self.host) {
            self.reconcile_at = Time::ZERO;
        }

        if world.has_agent(self.host) {
            self.run_tasks(resources, world);
            self.finish_shutdown(resources, world);
        }
    }

    /// Adds `stalled` to the last reports of the blocked reconciliations.
    fn watch_disk(&mut self, world: &mut World) {
        if !world.has(self.host, Fault::Stall) || !world.has_agent(self.host) {
            self.disk_responded_at = world.now;
        }
        if world.now < self.disk_responded_at + STALL_TIMEOUT {
            return;
        }

        for report in self.status.inventory.mirrors.values_mut().filter(|report| !report.stalled) {
            world.log(format_args!("host-{} reports a stalled disk", self.host));
            report.stalled = true;
            self.has_news = true;
        }
    }

    pub(super) fn begin_shutdown(&mut self, world: &mut World) {
        world.log(format_args!("operator: reboot host-{}", self.host));
        let reason =
            self.status.inventory.unschedulable_reason.insert(UnschedulableReason::default());
        reason.set_condition(NodeCondition::HostShutdown);
        (self.shutdown_deadline, self.has_news) = (Some(world.now + SHUTDOWN_TIMEOUT), true);
    }

    fn finish_shutdown(&self, resources: &mut [TimedResource], world: &mut World) {
        let Some(deadline) = self.shutdown_deadline else { return };
        let mut mirrors = self.assignments.records.iter().flat_map(|record| &record.mirror);
        if world.now >= deadline || mirrors.all(|mirror| mirror.state() == MirrorState::Standalone)
        {
            for resource in resources {
                // The host goes down even if this fails.
                if resource.drbd.disk(self.host) != MirrorDisk::Diskless {
                    let _ = resource.driver(self.host, world).tear_down();
                }
            }
            let duration = world.random_duration();
            world.inject(self.host, Fault::PowerCut, duration);
        }
    }

    fn supervise(&mut self, resource: &mut TimedResource, world: &mut World) {
        let inventory = &mut self.status.inventory;
        let record = self.assignments.records.iter().find(|record| record.name == resource.name);
        let assignment = record.and_then(|record| Assignment::new(record, &self.id));
        let (Some(record), Some(mut assignment)) = (record, assignment) else {
            // This fails only if the agent is killed, and is then repeated.
            let _ = resource.driver(self.host, world).tear_down();
            self.has_news |= inventory.mirrors.remove(resource.mirror_id(self.host)).is_some();
            return;
        };
        resource.select(self.host, &assignment.mirror.id);

        let peer =
            (0..HOSTS).find(|host| assignment.peer_id() == Some(&node_id(*host).to_string()));
        assignment.addresses =
            peer.map(|peer| (overlay_address(self.host).into(), overlay_address(peer).into()));
        let report = reconcile(&assignment, &mut resource.driver(self.host, world));
        if !world.can_reconcile(self.host) {
            return;
        }

        let mirror = assignment.mirror;
        if resource.drbd.is_connected(self.host) {
            self.reconcile_at = self.reconcile_at.min(world.now + CONNECTED_INTERVAL);
        } else if !report.error.is_empty() || record.mirror_bytes > mirror.size_bytes {
            self.reconcile_at = self.reconcile_at.min(world.now + RETRY_INTERVAL);
        }
        if !mirror.restored && report.epoch == mirror.epoch {
            if record.node_id != self.id {
                inventory.volumes.remove(&record.name);
            } else if report.mounted || !assignment.may_create {
                let mirror = Some(VolumeMirror { id: mirror.id.clone(), ..Default::default() });
                let copy_id = record.copy_id.clone();
                let copy = VolumeCopy { copy_id, mirror, ..VolumeCopy::default() };
                self.has_news |=
                    inventory.volumes.insert(record.name.clone(), copy.clone()) != Some(copy);
            }
        }
        if inventory.mirrors.get(&mirror.id) != Some(&report) {
            world.log(format_args!("{}: host-{} is {}", record.name, self.host, describe(&report)));
            inventory.mirrors.insert(mirror.id.clone(), report);
            self.has_news = true;
        }
    }

    fn run_tasks(&mut self, resources: &mut [TimedResource], world: &mut World) {
        let (host, tasks) = (self.host, &self.assignments.tasks);
        let stop = |resources: &mut [TimedResource]| {
            resources
                .iter_mut()
                .map(|resource| resource.drbd.stop_container(host))
                .filter(|done| !done)
                .count()
                == 0
        };
        self.status.tasks.retain(|id, state| {
            tasks.iter().any(|task| task.id == *id)
                || *state == TaskState::Running && !stop(resources)
        });
        for task in tasks {
            let state = self.status.tasks.get(&task.id).copied().unwrap_or(task.state());
            let is_wanted = task.desired <= TaskState::Running;
            let next = match state {
                _ if state.is_terminal() => continue,
                TaskState::Running => {
                    let is_alive =
                        resources.iter().all(|resource| resource.drbd.has_container(host));
                    if is_wanted && is_alive || !stop(resources) {
                        continue;
                    }
                    if is_wanted { TaskState::Failed } else { TaskState::Shutdown }
                }
                _ if !is_wanted => TaskState::Shutdown,
                _ if task.desired < TaskState::Running => TaskState::Ready,
                _ => self.start(task, resources, world),
            };
            if self.status.tasks.insert(task.id, next) != Some(next) {
                world.log(format_args!("host-{host}: task {:.6} is {next}", task.id.to_string()));
                self.has_news = true;
            }
        }
    }

    /// Tries to start a task, and returns its next state.
    fn start(&self, task: &Task, resources: &mut [TimedResource], world: &World) -> TaskState {
        let records = &self.assignments.records;
        let mut claims = task.volume_claims.iter();
        if !claims.all(|claim| records.iter().any(|record| record.copy_id == claim.copy_id)) {
            return TaskState::Rejected;
        }
        if records.iter().any(|record| record.state() != VolumeState::Ready)
            || self.status.tasks.values().any(|state| *state == TaskState::Running)
            || !resources.iter().all(|resource| resource.is_usable(self.host, world))
            || world.has(self.host, Fault::DiskFailure)
        {
            return TaskState::Starting;
        }
        for resource in resources {
            resource.start_container(self.host);
        }
        TaskState::Running
    }
}

pub(super) fn describe(report: &MirrorReport) -> String {
    let flags = super::flags(&[
        (report.primary, "primary"),
        (report.mounted, "mounted"),
        (report.suspended, "suspended"),
        (report.requests_exclusion, "requests_exclusion"),
        (report.refused, "refused"),
        (report.reverted, "reverted"),
        (report.detached, "detached"),
        (report.seal != 0 && report.seal + 1 == report.epoch, "sealed"),
    ]);
    let (connection, disk, peer_disk) = (report.connection(), report.disk(), report.peer_disk());
    let position = report.position.map(|position| {
        let MirrorPosition { generation, base_generation, epoch, transferred_kib } = position;
        format!("at {epoch}+{transferred_kib} of {generation:x}/{base_generation:x}")
    });
    let position = position.unwrap_or_default();

    let MirrorReport { epoch, transferred_kib, error, .. } = report;
    format!(
        "{connection:?} {disk:?}/{peer_disk:?} in epoch {epoch}+{transferred_kib} {flags} \
         {position} {error}"
    )
}
