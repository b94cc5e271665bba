//! One floating address on this host: probing, holding, defending and releasing it.

use std::net::IpAddr;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use nix::sys::socket::LinkAddr;
use shoal_proto::v1::{AddressAssignment, AddressReport, AddressState};

use super::connections;
use super::frame::{self, Mac};
use super::interfaces::{self, Interfaces, PlacementError};
use super::neighbors::Neighbors;

/// Number of unanswered probes after which an address counts as free.
const PROBES: u8 = 3;
const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// Announcements never stop, because nothing else reveals that a partition has healed.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
/// How long a former holder keeps the address to finish its responses. It still answers ARP
/// requests, so this is short.
const DRAIN_PERIOD: Duration = Duration::from_secs(2);
/// Drain time of a routed address, from the webhook's confirmation. Providers often respond
/// before they have moved the traffic.
const ROUTED_DRAIN_PERIOD: Duration = Duration::from_secs(60);
/// How long a conflict or a kernel error is reported. If a node forgot its error when the address
/// moves away, the address could move back and forth.
const PROBLEM_PERIOD: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Standby,
    /// Contains the number of unanswered probes.
    Probing(u8),
    Holding,
    /// Another host has announced the address. Only a new assignment ends this phase.
    Displaced,
}

pub(super) struct Claim {
    address: IpAddr,
    assignment: AddressAssignment,
    phase: Phase,
    /// The interface that has the address.
    placed: Option<LinkAddr>,
    socket: Option<(LinkAddr, Neighbors)>,
    next_frame: Instant,
    next_renewal: Instant,
    /// When this node last expected traffic for the address.
    last_needed: Instant,
    /// The other host that uses the address, and when it was seen.
    conflict: Option<(Mac, Instant)>,
    failure: Option<(PlacementError, Instant)>,
}

impl Claim {
    /// Creates a claim, which takes over the address if an earlier keeper has left it on the host.
    pub(super) fn new(address: IpAddr, first: &AddressAssignment, host: &Interfaces) -> Self {
        // An unverified address on the LAN must be probed first, so it is not taken over.
        let may_take_over = first.generation != 0 && (first.routed || !first.unverified);
        Self {
            address,
            assignment: AddressAssignment::default(),
            phase: Phase::Standby,
            placed: host.find(address).filter(|_| may_take_over),
            socket: None,
            next_frame: Instant::now(),
            next_renewal: Instant::now(),
            last_needed: Instant::now(),
            conflict: None,
            failure: None,
        }
    }

    /// Returns whether the claim needs a keeper.
    pub(super) fn is_in_use(&self) -> bool {
        self.is_active() || self.placed.is_some()
    }

    /// Returns whether this node holds the address or is about to.
    fn is_active(&self) -> bool {
        matches!(self.phase, Phase::Probing(_) | Phase::Holding)
    }

    pub(super) fn assign(&mut self, new: AddressAssignment) {
        // Managers that were restored from a backup leave the address where it is.
        if new.generation == 0 && self.is_active() {
            return;
        }
        if new.generation != self.assignment.generation {
            let must_probe = new.unverified && !new.routed && self.phase != Phase::Holding;
            self.phase = if new.node_id.is_empty() {
                Phase::Standby
            } else if must_probe {
                Phase::Probing(0)
            } else {
                Phase::Holding
            };
            self.conflict = None;
            self.next_frame = Instant::now();
        }
        self.assignment = new;
    }

    /// Probes, places, announces or removes the address when that is due, and records a failure.
    pub(super) fn advance(&mut self, host: &Interfaces) {
        // Clear old problems. Failures other than I/O errors are detected again below if they
        // persist.
        self.conflict.take_if(|(_, at)| at.elapsed() > PROBLEM_PERIOD);
        self.failure.take_if(|(error, at)| {
            !matches!(error, PlacementError::Io(_)) || at.elapsed() > PROBLEM_PERIOD
        });
        if let Err(error) = self.try_advance(host) {
            self.failure = Some((error, Instant::now()));
            self.release();
            // The address may have moved by the time that the link is back.
            if self.is_active() {
                self.phase = Phase::Probing(0);
            }
        }
    }

    fn try_advance(&mut self, host: &Interfaces) -> Result<(), PlacementError> {
        let link = host.choose(self.address, self.assignment.routed)?;
        let now = Instant::now();
        let AddressAssignment { routed, unverified, .. } = self.assignment;
        let is_unverified_route = routed && unverified;
        if self.is_active() || is_unverified_route {
            self.last_needed = now;
        }

        if !self.is_active() {
            // A former holder keeps the address until its connections have drained.
            let period = if routed { ROUTED_DRAIN_PERIOD } else { DRAIN_PERIOD };
            match self.placed.filter(|_| now < self.last_needed + period) {
                Some(placed) => self.place(placed, host)?,
                None => self.give_up(),
            }
            return Ok(());
        }

        // Start over if the interface or its MAC address has changed.
        if self.placed.is_some_and(|old| old.ifindex() != link.ifindex()) {
            self.release();
        }
        self.socket
            .take_if(|(old, _)| (old.ifindex(), old.addr()) != (link.ifindex(), link.addr()));
        if self.socket.is_none() && interfaces::is_ethernet(&link) {
            self.socket = Some((link, Neighbors::open(self.address, &link)?));
        }

        if let Phase::Probing(sent) = self.phase
            && now >= self.next_frame
        {
            // Do not probe a routed address: a cloud's network may answer for every address.
            if sent < PROBES && !self.assignment.routed {
                self.send(|mac| vec![frame::probe(self.address, mac)]);
                self.phase = Phase::Probing(sent + 1);
                self.next_frame = now + PROBE_INTERVAL;
            } else {
                self.phase = Phase::Holding;
                self.conflict = None;
            }
        }

        if self.phase != Phase::Holding {
            return Ok(());
        }
        self.place(link, host)?;
        if now >= self.next_frame {
            self.announce();
        }
        Ok(())
    }

    /// Adds or renews the address, if that is due.
    fn place(&mut self, link: LinkAddr, host: &Interfaces) -> Result<(), PlacementError> {
        let now = Instant::now();
        // Network managers remove foreign addresses when they reconfigure an interface.
        if now >= self.next_renewal || self.placed.is_none() || host.find(self.address).is_none() {
            interfaces::add(self.address, &link)?;
            self.placed = Some(link);
            self.next_renewal = now + RENEW_INTERVAL;
            self.failure = None;
        }
        Ok(())
    }

    fn announce(&mut self) {
        let AddressAssignment { key, generation, .. } = &self.assignment;
        self.send(|mac| frame::announcements(self.address, mac, key, *generation));
        self.next_frame = Instant::now() + ANNOUNCE_INTERVAL;
    }

    fn send(&self, frames: impl FnOnce(Mac) -> Vec<Vec<u8>>) {
        if let Some((link, socket)) = &self.socket {
            frames(link.addr().unwrap_or_default()).iter().for_each(|frame| socket.send(frame));
        }
    }

    /// Resets the connections to the address, and removes it.
    pub(super) fn give_up(&mut self) {
        if self.placed.is_some() {
            // Otherwise, the new holder resets each connection when its client sends again.
            let _ = connections::reset(self.address);
        }
        self.release();
    }

    /// Removes the address from the host.
    fn release(&mut self) {
        self.socket = None;
        if let Some(link) = self.placed.take() {
            // If this fails, the address is gone already or expires.
            let _ = interfaces::remove(self.address, &link);
        }
    }

    /// Handles the frames of other hosts, and registers `context` for more.
    pub(super) fn receive(
        &mut self,
        context: &mut Context<'_>,
        host: &Interfaces,
        has_agent: bool,
    ) {
        while let Some(Poll::Ready(bytes)) =
            self.socket.as_ref().map(|(_, socket)| socket.poll_frame(context))
        {
            let seen = frame::parse(self.address, &self.assignment.key, &bytes);
            let Some(seen) = seen.filter(|seen| !host.has_mac(seen.mac)) else { continue };

            // A cloud's network may announce a routed address on behalf of its holder.
            let is_foreign = seen.is_announcement && !self.assignment.routed;
            let own_generation = self.assignment.generation;
            // Only the announcements of other keepers carry a generation.
            match (seen.generation, self.phase) {
                // Another node holds the address. Without an agent, stop draining at once.
                (Some(_), _) if !self.is_active() && !has_agent => self.give_up(),
                _ if !self.is_active() => {}
                (Some(other), _) if other > own_generation => self.phase = Phase::Displaced,
                // A former holder has just redirected the neighbors to itself.
                (Some(other), _) if other < own_generation => self.announce(),
                // A host outside the cluster uses the address, so probe again later.
                (None, Phase::Probing(_)) => {
                    self.conflict = Some((seen.mac, Instant::now()));
                    self.phase = Phase::Probing(0);
                    self.next_frame = Instant::now() + ANNOUNCE_INTERVAL;
                }
                // Without an agent, the keeper cannot learn that the cluster has given it up.
                (None, _) if is_foreign && !has_agent => self.phase = Phase::Displaced,
                (None, _) if is_foreign => self.conflict = Some((seen.mac, Instant::now())),
                _ => {}
            }
        }
    }

    pub(super) fn report(&self) -> AddressReport {
        let (state, error) = match (&self.failure, self.conflict, self.phase) {
            (Some((error, _)), ..) => (AddressState::Unavailable, error.to_string()),
            (.., Phase::Displaced) => (AddressState::Displaced, String::new()),
            (_, Some((mac, _)), _) => {
                let mac = mac.map(|byte| format!("{byte:02x}")).join(":");
                (AddressState::Conflict, format!("the host with the MAC address {mac} uses it"))
            }
            (.., Phase::Holding) => (AddressState::Held, String::new()),
            _ => (AddressState::Standby, String::new()),
        };

        AddressReport {
            address: self.address.to_string(),
            state: state.into(),
            generation: if self.phase == Phase::Standby { 0 } else { self.assignment.generation },
            error,
            proxy_unresponsive: false,
        }
    }
}
