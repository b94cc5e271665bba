//! Runs the [model of DRBD](super::drbd) on the simulation's clock, with its faults, a container
//! that writes, and the container's watchdog.

mod backend;
mod verification;

use std::time::Duration;

use shoal_proto::volume::mirror::{FAILOVER_DELAY, FREEZE_DELAY, PING_INTERVAL, PING_TIMEOUT};

use super::drbd::{Event, Observation, Resource};
use super::ledger::{BLOCKS, COLD_BLOCK};
use super::world::{Fault, World};
use super::{HOSTS, Time};
use verification::{Recheck, Scan};

/// How long a primary waits for a peer that responds to pings, but completes no write (`ko-count`).
const WRITE_TIMEOUT: Duration = Duration::from_secs(18);

/// One volume's device on all hosts.
pub(super) struct TimedResource {
    pub(super) name: &'static str,
    pub(super) drbd: Resource<HOSTS>,
    /// Number of times that a resync has covered the cold block.
    pub(super) comparisons: u64,
    /// Whether the copies have ever differed, apart from blocks that were being written.
    pub(super) has_differed: bool,
    pub(super) starts: u64,
    /// When the service last completed a write, or a read while it had nothing to write.
    pub(super) last_response: Time,
    /// The host on which a container has most recently started.
    owner: usize,
    hosts: [Host; HOSTS],
}

#[derive(Default)]
struct Host {
    mirror_id: String,
    /// When the connection times out unless the peer responds.
    timeout_at: Time,
    suspended_at: Option<Time>,
    pending_since: Time,
    /// Until when stale reads are excused, because no watchdog runs in a paused virtual machine.
    excused_until: Time,
    position_saved_at: Time,
    /// The device's state when the agent last observed it.
    observed: Option<Observation>,
    /// The agent's progress in a verification, which ends with the agent or the connection.
    scan: Option<Scan>,
    recheck: Option<Recheck>,
}

impl TimedResource {
    pub(super) fn new(name: &'static str) -> Self {
        Self {
            name,
            drbd: Resource::new(),
            comparisons: 0,
            has_differed: false,
            starts: 0,
            last_response: Time::ZERO,
            owner: 0,
            hosts: Default::default(),
        }
    }

    /// Runs the kernel, the container and its watchdog on every host.
    pub(super) fn step(&mut self, world: &mut World) {
        (0..HOSTS).for_each(|host| self.apply_faults(host, world));
        for host in 0..HOSTS {
            if self.drbd.observe(host).is_some() && world.is_running(host) {
                self.step_connection(host, world);
                self.step_container(host, world);
            }
        }
        (0..HOSTS).for_each(|host| self.step_resync(host, world));

        if let Some(violation) = self.drbd.ledger.violation {
            world.require(false, format_args!("{}: {violation}", self.name));
        }
    }

    fn apply_faults(&mut self, host: usize, world: &World) {
        let own = &mut self.hosts[host];
        if !world.has_agent(host) || !self.drbd.is_connected(host) {
            (own.scan, own.recheck) = (None, None);
        }

        if !world.has(host, Fault::DiskFailure) {
            self.drbd.repair_disk(host);
        } else if !world.has(host, Fault::Pause) {
            self.drbd.fail_disk(host);
        }
        if world.has(host, Fault::PowerCut) {
            self.drbd.lose_power(host);
        } else if world.has(host, Fault::Pause) {
            own.excused_until = world.now + FAILOVER_DELAY;
        }
    }

    fn step_connection(&mut self, host: usize, world: &mut World) {
        let peer = self.drbd.peer(host);
        let has_path = world.can_replicate(host) && world.can_replicate(peer);
        if !self.drbd.is_connected(host) {
            let is_possible = has_path && !has_stall([host, peer], world);
            if is_possible && self.drbd.is_enabled(host, Event::Handshake) && world.rng.chance(25) {
                world.log(format_args!("{}: host-{host} meets host-{peer}", self.name));
                self.drbd.apply(host, Event::Handshake);
                for member in [host, peer] {
                    self.hosts[member].timeout_at = world.now + PING_TIMEOUT + PING_INTERVAL;
                    self.hosts[member].pending_since = world.now;
                }
            }
            return;
        }

        let own = &mut self.hosts[host];
        let is_write_overdue = self.drbd.has_pending_write(host)
            && world.has(peer, Fault::Stall)
            && world.now >= own.pending_since + WRITE_TIMEOUT;
        if is_write_overdue {
            self.drbd.time_out(host);
        } else if has_path && self.drbd.is_linked(host) {
            own.timeout_at = world.now + PING_TIMEOUT + PING_INTERVAL * world.pick(&[1, 2]);
            if world.rng.chance(70) {
                self.drbd.apply(host, Event::ReceiveState);
            }
        } else if world.now >= own.timeout_at || (has_path && world.rng.chance(50)) {
            // A reachable peer that has closed its socket resets the connection.
            self.drbd.time_out(host);
        }
    }

    fn step_resync(&mut self, host: usize, world: &mut World) {
        let is_due = self.drbd.is_enabled(host, Event::Resync) && self.can_transfer(host, world);
        if is_due && world.rng.chance(70) {
            self.comparisons += u64::from(self.drbd.next_resync_block(host) == Some(COLD_BLOCK));
            self.drbd.apply(host, Event::Resync);
        }
    }

    fn step_container(&mut self, host: usize, world: &mut World) {
        let own = &mut self.hosts[host];
        let is_suspended = self.drbd.is_suspended(host);
        own.suspended_at = is_suspended.then(|| own.suspended_at.unwrap_or(world.now));
        let is_frozen = own.suspended_at.is_some_and(|at| world.now >= at + FREEZE_DELAY);
        if self.drbd.has_container(host) && !is_frozen && world.now >= own.excused_until {
            world.require(host == self.owner, format_args!("host-{host} serves stale reads"));
        }

        if !is_suspended {
            self.write(host, world);
        }
        // The watchdog kills a container without a good disk.
        if !self.drbd.has_data(host) {
            self.drbd.stop_container(host);
        }
    }

    fn write(&mut self, host: usize, world: &mut World) {
        let is_responsive = self.is_responsive(host, world);
        let can_write = self.drbd.has_container(host) && self.drbd.has_data(host);
        if can_write && !self.drbd.has_pending_write(host) {
            if world.rng.chance(world.write_rate) {
                self.drbd.issue_write(host, 1 + world.rng.below(BLOCKS as u64 - 1) as usize);
                self.hosts[host].pending_since = world.now;
            } else if is_responsive {
                self.last_response = world.now;
            }
        }
        if is_responsive && self.drbd.complete_write(host) {
            world.require(host == self.owner, format_args!("host-{host} is a second writer"));
            self.last_response = world.now;
        }
    }

    /// Returns whether both ends have the same connection, and packets get through.
    pub(super) fn reaches_peer(&self, host: usize, world: &World) -> bool {
        self.drbd.is_linked(host)
            && world.can_replicate(host)
            && world.can_replicate(self.drbd.peer(host))
    }

    /// Returns whether the peer is reachable, and neither disk has stalled.
    fn can_transfer(&self, host: usize, world: &World) -> bool {
        self.reaches_peer(host, world) && !has_stall([host, self.drbd.peer(host)], world)
    }

    /// Returns whether no stalled disk and no silent peer holds up the device's I/O.
    fn is_responsive(&self, host: usize, world: &World) -> bool {
        match self.drbd.is_connected(host) {
            true => self.can_transfer(host, world),
            false => !world.has(host, Fault::Stall),
        }
    }

    /// Returns whether the filesystem is mounted and responds, as starting a container requires.
    pub(super) fn is_usable(&self, host: usize, world: &World) -> bool {
        self.drbd.is_usable(host) && self.is_responsive(host, world)
    }

    pub(super) fn start_container(&mut self, host: usize) {
        self.owner = host;
        self.starts += 1;
        self.drbd.start_container(host);
    }

    /// Returns whether the device's state has changed since the agent has last observed it.
    pub(super) fn has_event(&self, host: usize) -> bool {
        self.hosts[host].observed != self.state(host)
    }

    fn state(&self, host: usize) -> Option<Observation> {
        self.drbd.observe(host).map(|device| Observation { transferred_kib: 0, ..device })
    }

    /// Starts from nothing if an unwritten volume has been given another device.
    pub(super) fn select(&mut self, host: usize, mirror_id: &str) {
        if self.hosts[host].mirror_id != mirror_id {
            self.hosts[host] = Host { mirror_id: mirror_id.to_owned(), ..Host::default() };
            self.drbd.erase(host);
        }
    }

    pub(super) fn mirror_id(&self, host: usize) -> &str {
        &self.hosts[host].mirror_id
    }
}

fn has_stall(hosts: [usize; 2], world: &World) -> bool {
    hosts.iter().any(|host| world.has(*host, Fault::Stall))
}
