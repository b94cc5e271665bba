//! Runs the devices of this node's mirrored volumes (docs/internals/mirrors.md).
//!
//! One task turns the assignments into a goal for each device. A thread per device pursues the goal,
//! so that a slow disk delays no other mirror. Neither accesses a mirror's filesystem, because they
//! must be able to resume a suspended device. The devices outlive the agent.

mod holders;
mod layout;
mod supervisor;
mod watchers;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io, thread};

use shoal_lock::{Condvar, Mutex};
use shoal_proto::v1::{MirrorState, VolumeMirror};
use shoal_spawn::sync::Modify as _;
use tokio::time::{Instant, sleep};

use crate::node::Node;
use crate::volume::mirrored::{DEVICES_DIR, Goal};
use supervisor::Supervisor;

/// Interval at which the goals are recomputed while a device runs, which retries failed writes.
const SETTLE_INTERVAL: Duration = Duration::from_secs(5);
/// How long a host shutdown waits for the devices to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The supervisors of this node's mirrors. Clones share their state.
#[derive(Clone)]
pub struct Mirrors {
    node: Node,
    table: Arc<Mutex<Table>>,
    goal_changed: Arc<Condvar>,
}

#[derive(Default)]
struct Table {
    /// By device ID.
    entries: BTreeMap<String, Entry>,
    is_shut_down: bool,
}

struct Entry {
    goal: Goal,
    /// Whether a thread pursues the goal. It exits once the device is stopped or deleted.
    is_supervised: bool,
}

impl Mirrors {
    /// Starts following the node's volume records.
    #[must_use]
    pub fn spawn(node: Node) -> Self {
        let mirrors = Self { node, table: Arc::default(), goal_changed: Arc::default() };
        shoal_spawn::task(mirrors.clone().run());
        mirrors
    }

    async fn run(self) {
        let volumes = &self.node.volumes;
        let mut records = volumes.records();
        let mut steps = self.node.volume_steps.subscribe();
        loop {
            let this = self.clone();
            if let Err(error) = shoal_spawn::blocking(move || this.settle()).await {
                tracing::error!(%error, "cannot update the mirrors");
            }
            // The senders live as long as the node.
            tokio::select! {
                _ = records.changed() => {}
                _ = steps.changed() => {}
                () = volumes.devices.changed.notified() => {}
                () = sleep(SETTLE_INTERVAL), if !self.is_idle() => {}
            }
        }
    }

    /// Recomputes the goal of each device, and passes it to the device's thread.
    fn settle(&self) {
        // Steps are published after the records, so the records are at least as new.
        let steps = self.node.volume_steps.borrow().clone();
        let mut goals = self.node.volumes.settle_devices(&self.node.id.to_string(), steps.as_ref());

        let mut table = self.table.lock();
        if table.is_shut_down {
            return;
        }
        table.entries.retain(|id, entry| entry.is_supervised || goals.contains_key(id));
        for id in table.entries.keys() {
            goals.entry(id.clone()).or_insert(Goal::Stop);
        }

        self.node.volumes.devices.states.modify_if(|states| {
            let before = states.len();
            states.retain(|id, _| goals.contains_key(id));
            states.len() != before
        });
        for (id, goal) in goals {
            self.set_goal(&mut table, id, goal);
        }
    }

    /// Stores a device's goal, and wakes or spawns its thread if the goal has changed.
    fn set_goal(&self, table: &mut Table, id: String, goal: Goal) {
        match table.entries.get(&id) {
            Some(entry) if entry.goal == goal => return,
            Some(entry) if entry.is_supervised => _ = self.goal_changed.notify_all(),
            _ => {
                let this = self.clone();
                let device = id.clone();
                let runtime = tokio::runtime::Handle::current();
                let spawned = thread::Builder::new().name("mirror".to_owned()).spawn(move || {
                    let _runtime = runtime.enter();
                    this.supervise(&device);
                });
                if let Err(error) = spawned {
                    return tracing::error!(mirror = id, %error, "cannot supervise the mirror");
                }
            }
        }

        table.entries.insert(id, Entry { goal, is_supervised: true });
    }

    /// Runs a device's thread, until the device has reached a goal that needs no further work.
    fn supervise(&self, id: &str) {
        let mut supervisor = Supervisor::new(self.node.clone(), id);
        let current_goal = || self.table.lock().entries.get(id).map(|entry| entry.goal.clone());
        while let Some(goal) = current_goal() {
            let delay = supervisor.pursue(&goal);
            let mut table = self.table.lock();
            // If the goal has changed meanwhile, pursue the new goal at once.
            let Some(entry) = table.entries.get_mut(id).filter(|entry| entry.goal == goal) else {
                continue;
            };
            let Some(delay) = delay else {
                entry.is_supervised = false;
                return self.node.volumes.devices.changed.notify_one();
            };
            self.goal_changed.wait_for(&mut table, delay);
        }
    }

    /// Returns whether no device is running.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.table.lock().entries.values().all(|entry| !entry.is_supervised)
    }

    /// Returns whether the managers have yet to switch a volume away from this node, or to exclude
    /// its standby here and to see it sealed. Stopping the device earlier would cause a failover,
    /// pause the primary, or cost a comparison of all blocks.
    #[must_use]
    pub fn is_paired(&self) -> bool {
        let node_id = self.node.id.to_string();
        let is_paired = |mirror: &VolumeMirror| {
            let own_standby = mirror.standby.as_ref().filter(|standby| standby.node_id == node_id);
            mirror.state() != MirrorState::Standalone
                || own_standby.is_some_and(|standby| standby.sealing)
        };

        self.table.lock().entries.values().any(
            |entry| matches!(&entry.goal, Goal::Run(record) if record.mirror.iter().any(is_paired)),
        )
    }

    /// Returns whether this node is the primary of a mirror in `state` whose standby is up.
    #[must_use]
    pub fn has_live_standby(&self, state: MirrorState) -> bool {
        let node_id = self.node.id.to_string();
        let assigned = self.node.statuses.assignments();
        let records = assigned.volumes.values().filter(|record| record.node_id == node_id);
        let mirrors =
            records.flat_map(|record| &record.mirror).filter(|mirror| mirror.state() == state);
        let mut standbys =
            mirrors.filter_map(|mirror| assigned.peers.get(&mirror.standby.as_ref()?.node_id));
        standbys.any(|peer| !peer.heartbeat_expired)
    }

    /// Stops all devices for a host shutdown, which would otherwise hang on a suspended device.
    pub async fn shut_down(&self) {
        {
            let mut table = self.table.lock();
            table.is_shut_down = true;
            table.entries.values_mut().for_each(|entry| entry.goal = Goal::Stop);
        }
        self.goal_changed.notify_all();
        let deadline = Instant::now() + STOP_TIMEOUT;
        while !self.is_idle() {
            if Instant::now() > deadline {
                return tracing::error!("timed out waiting for the mirrors to stop");
            }
            sleep(STOP_POLL_INTERVAL).await;
        }
    }

    /// Converts the files of the mirrors in `data_dir` from the format of an earlier release.
    pub fn migrate(data_dir: &Path) {
        let dirs = fs::read_dir(data_dir.join("volumes").join(DEVICES_DIR)).into_iter().flatten();
        for dir in dirs.flatten() {
            shoal_mirror::drbd::create_position_file(&dir.path());
        }
    }

    /// Stops the devices that an agent has left running in `data_dir`, and keeps their data.
    ///
    /// # Errors
    ///
    /// Returns an error if a device cannot be stopped.
    pub fn stop_all(runtime: &shoal_runtime::Runtime, data_dir: &Path) -> io::Result<()> {
        let dirs = fs::read_dir(data_dir.join("volumes").join(DEVICES_DIR)).into_iter().flatten();
        // Try all devices before returning the first error.
        let results: Vec<_> =
            dirs.map(|dir| supervisor::stop_unsupervised(runtime, &dir?)).collect();
        results.into_iter().collect()
    }
}
