//! Simulated network with partitions, latency and message loss.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{HostId, Rng, Time};

pub(super) struct Network {
    /// Hosts isolated from all other hosts.
    isolated: BTreeSet<HostId>,
    /// Pairs of hosts partitioned from each other, stored in both directions.
    severed: BTreeSet<(HostId, HostId)>,
    /// Percentage of datagrams that are dropped. Streams are unaffected.
    loss: u64,
    max_delay_ms: u64,
}

impl Network {
    pub(super) fn new(rng: &mut Rng) -> Self {
        let max_delay_ms = [3, 20, 80][rng.below(3) as usize];
        Self {
            isolated: BTreeSet::new(),
            severed: BTreeSet::new(),
            loss: rng.below(5),
            max_delay_ms,
        }
    }

    pub(super) fn reaches(&self, from: HostId, to: HostId) -> bool {
        let is_cut = self.isolated.contains(&from) || self.isolated.contains(&to);
        from == to || !(is_cut || self.severed.contains(&(from, to)))
    }

    pub(super) fn sever(&mut self, host: HostId, other: HostId) {
        self.severed.extend([(host, other), (other, host)]);
    }

    pub(super) fn set_isolated(&mut self, host: HostId, isolated: bool) {
        match isolated {
            true => self.isolated.insert(host),
            false => self.isolated.remove(&host),
        };
    }

    pub(super) fn reconnect_all(&mut self) {
        self.isolated.clear();
    }

    pub(super) fn set_loss(&mut self, percent: u64) {
        self.loss = percent;
    }

    pub(super) fn heal(&mut self) {
        self.isolated.clear();
        self.loss = 0;
    }

    /// Returns the delay of each delivered copy of a datagram: none if it is dropped, two if it is
    /// duplicated.
    pub(super) fn datagram(&self, rng: &mut Rng, from: HostId, to: HostId) -> Vec<Time> {
        if !self.reaches(from, to) || rng.chance(self.loss) {
            return Vec::new();
        }
        let copies = if self.loss > 0 && rng.chance(2) { 2 } else { 1 };
        (0..copies).map(|_| self.delay(rng)).collect()
    }

    /// Returns the delay of a stream message, or `None` if the destination is unreachable.
    pub(super) fn stream(&self, rng: &mut Rng, from: HostId, to: HostId) -> Option<Time> {
        self.reaches(from, to).then(|| self.delay(rng))
    }

    fn delay(&self, rng: &mut Rng) -> Time {
        Duration::from_micros(200 + rng.below(self.max_delay_ms * 1000))
    }
}
