//! Simulates mirrored volumes (docs/internals/mirrors.md). The product's store, control loops and
//! node protocol run against a model of DRBD, while a container writes continuously.
//!
//! Every step checks that a serving copy has every acknowledged write, that the standby of a
//! protected volume has them durably, and that a replaced primary neither acknowledges writes nor
//! serves reads. A failure prints the history of the run.

mod agent;
pub mod availability;
pub mod disks;
mod drbd;
pub mod exhaustive;
pub mod hazards;
mod ledger;
mod managers;
mod operator;
pub mod random;
pub mod recovery;
pub mod returns;
mod snapshot;
mod timed;
mod world;

use std::time::Duration;

use shoal_core::mirror;
use shoal_core::store::{Store, Volume};
use shoal_proto::NodeId;
use shoal_proto::v1::{Inventory, VolumeMirror, VolumeProtection};

use super::{Rng, Time};
use agent::Agent;
use drbd::Roles;
use managers::Leader;
use timed::TimedResource;
use world::{Fault, World};

const HOSTS: usize = 4;
const TICK: Duration = Duration::from_millis(250);
/// Time within which a cluster without faults must converge.
const HEAL_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a service must stay down to show that no timeout starts it.
const OUTAGE_DURATION: Duration = Duration::from_secs(60);

struct Simulation {
    world: World,
    store: Store,
    leader: Leader,
    has_leader: bool,
    agents: [Agent; HOSTS],
    resources: Vec<TimedResource>,
    /// Every inventory that a host has sent.
    old_reports: Vec<(usize, Inventory)>,
    /// When a volume's record last changed.
    last_transition: Time,
}

fn node_id(host: usize) -> NodeId {
    NodeId::from_bits(host as u128 + 1)
}

fn host_of(node: NodeId) -> usize {
    node.bits() as usize - 1
}

/// Joins the names of the flags that are set.
fn flags(flags: &[(bool, &str)]) -> String {
    flags.iter().filter(|(is_set, _)| *is_set).map(|(_, name)| *name).collect::<Vec<_>>().join(" ")
}

fn roles(volume: &Volume) -> Option<Roles<'_>> {
    let (mirror, primary) = (volume.mirror.as_ref()?, host_of(volume.node?));
    Some(Roles { mirror, primary, standby: volume.standby().map(host_of) })
}

fn has_known_difference(volume: &Volume) -> bool {
    volume.mirror.as_ref().is_some_and(drbd::differs)
}

impl Simulation {
    /// Returns a cluster whose stack has just been deployed. With an odd seed, it has two volumes.
    fn deployed(seed: u64) -> Self {
        let (names, store) = (&["data", "wal"][..=(seed % 2) as usize], Store::default());
        let mut sim = Self {
            world: World::new(seed),
            leader: Leader::new(&store),
            store,
            has_leader: true,
            agents: std::array::from_fn(Agent::new),
            resources: names.iter().copied().map(TimedResource::new).collect(),
            old_reports: Vec::new(),
            last_transition: Time::ZERO,
        };
        sim.create_cluster();
        sim.run_for(4 * TICK);
        sim.deploy(names);
        sim
    }

    fn protected(seed: u64) -> Self {
        let mut sim = Self::deployed(seed);
        sim.heal();
        sim
    }

    fn step(&mut self) {
        self.world.advance(TICK);
        for resource in &mut self.resources {
            resource.step(&mut self.world);
        }
        for agent in &mut self.agents {
            agent.step(&mut self.resources, &mut self.world);
        }
        self.step_managers();

        self.resources.iter().for_each(|resource| self.check_standby(resource));
        if self.last_transition == self.world.now {
            self.check_records();
        }
    }

    /// Checks the guarantee of a protected volume. It covers the recorded attachment: no status can
    /// show the loss of the standby's disk or power before a report has arrived.
    fn check_standby(&self, resource: &TimedResource) {
        let Some(volume) = self.store.volume_by_name(resource.name) else { return };
        let Some(host) = volume.standby().map(host_of) else { return };
        if resource.drbd.is_durable(host) {
            return;
        }

        let mut standby = volume.mirror.iter().flat_map(|mirror| &mirror.standby);
        let is_recorded =
            standby.any(|standby| resource.drbd.is_attached(host, &standby.attachment_id));
        self.world.require(
            !is_recorded || !mirror::is_protected(&self.store, volume),
            format_args!("the protected standby host-{host} lacks acknowledged writes"),
        );
    }

    fn check_records(&self) {
        for resource in self.resources.iter().filter(|resource| !resource.has_differed) {
            let volume = self.store.volume_by_name(resource.name);
            let is_alarmed = volume.is_some_and(|volume| has_known_difference(volume));
            self.world.require(!is_alarmed, "a verification found a difference in equal copies");
        }
    }

    fn run_for(&mut self, duration: Duration) {
        let end = self.world.now + duration;
        while self.world.now < end {
            self.step();
        }
    }

    fn run_until(&mut self, goal: &str, is_reached: impl Fn(&Self) -> bool) {
        let deadline = self.world.now + HEAL_TIMEOUT;
        while !is_reached(self) {
            if self.world.now >= deadline {
                for task in self.store.tasks().filter(|task| task.holds_resources()) {
                    self.world.log(format_args!(
                        "a task is {}: {}",
                        task.state(),
                        task.status_text()
                    ));
                }
                self.world.require(false, format_args!("timed out waiting for {goal}"));
            }
            self.step();
        }
    }

    /// Injects a fault that lasts until it is repaired.
    fn fail(&mut self, host: usize, fault: Fault) {
        self.world.inject(host, fault, Duration::MAX / 2);
    }

    /// Ends all faults, and requires the volumes to become protected without a command.
    fn heal(&mut self) {
        self.step();
        self.world.repair_all();
        self.run_until("protection", Self::is_healthy);
    }

    /// Returns whether the service writes, and the volumes are protected in the records and in fact.
    fn is_healthy(&self) -> bool {
        self.pause().is_zero()
            && self.resources.iter().all(|resource| {
                self.store.volume_by_name(resource.name).is_some_and(|volume| {
                    mirror::can_switch(&self.store, volume)
                        && volume.running_operation().is_none()
                        && resource.reaches_peer(self.primary(), &self.world)
                        && resource.drbd.is_replicated(self.primary(), volume.mirror_bytes)
                })
            })
    }

    /// Returns the longest time since a volume has responded to the service.
    fn pause(&self) -> Duration {
        let oldest = self.resources.iter().map(|resource| resource.last_response).min();
        self.world.now.saturating_sub(oldest.unwrap_or_default())
    }

    fn expect_outage(&mut self) {
        self.run_for(OUTAGE_DURATION);
        self.world.require(self.pause() >= OUTAGE_DURATION, "the service did not wait");
    }

    fn expect_protection(&self, expected: VolumeProtection) {
        let status = mirror::status(&self.store, self.volume()).unwrap_or_default();
        self.world.require(status.protection() == expected, format_args!("unexpected {status:?}"));
    }

    fn volume(&self) -> &Volume {
        self.store.volume_by_name(self.resources[0].name).expect("the volume should have a record")
    }

    fn mirror(&self) -> &VolumeMirror {
        self.volume().mirror.as_ref().expect("the volume should have a mirror")
    }

    fn has_known_difference(&self) -> bool {
        has_known_difference(self.volume())
    }

    /// Returns the number of resyncs that have covered unchanged blocks.
    fn comparisons(&self) -> u64 {
        self.resources.iter().map(|resource| resource.comparisons).sum()
    }

    fn primary(&self) -> usize {
        host_of(self.volume().node.expect("the volume should have a node"))
    }

    /// Returns the hosts of the primary and the standby.
    fn roles(&self) -> (usize, usize) {
        (
            self.primary(),
            host_of(self.volume().standby().expect("the volume should have a standby")),
        )
    }
}
