//! Scenario: a manager restarts from an outdated disk while another follower is partitioned from
//! the leader. The follower requests its vote, and the restored manager has no record of a reason
//! to refuse. The leader must keep its leadership.

use std::sync::Arc;
use std::time::Duration;

use shoal_core::store::{Change, Meta, Stack};
use shoal_manager::raft::{Leadership, PublishedState};
use shoal_proto::StackId;
use shoal_proto::v1::StackSpec;

use super::{HostId, Sim, Time};

/// Number of restarts, each timed differently. Only a few receive a vote request before the
/// leader's next message.
const RESTARTS: u64 = 100;

/// Runs the scenario.
///
/// # Panics
/// Panics if the leader changes or a write is lost.
pub fn run() {
    let mut sim = Sim::large(3, 3);
    sim.run_until(Duration::from_secs(60), |sim| {
        let knows_all = |state: &PublishedState| state.members().voters.len() == 3;
        sim.managers.values().all(|manager| manager.published().is_some_and(knows_all))
    });
    sim.write(1);
    let (leader, term) = sim.leader();
    let others: Vec<HostId> = sim.managers.keys().copied().filter(|host| *host != leader).collect();
    let [partitioned, restored] = others[..] else { unreachable!("there are three managers") };
    let disk = sim.managers[&restored].copy_disk();
    sim.write(2);
    let written = sim.version_on(leader);
    sim.world.network.sever(leader, partitioned);
    for time in 0..RESTARTS {
        sim.managers.get_mut(&restored).unwrap().crash(&mut sim.world);
        sim.process_pending(restored);
        let manager = sim.managers.get_mut(&restored).unwrap();
        manager.restore_disk(&disk);
        manager.start(&mut sim.world);
        sim.run_for(Duration::from_millis(1200 + 43 * (time % 30)));
        assert_eq!(sim.leader(), (leader, term), "{}", sim.describe());
    }
    assert!(sim.version_on(restored) >= written, "the restored manager did not catch up");
}

impl Sim {
    fn run_for(&mut self, time: Time) {
        let until = self.world.now + time;
        self.run_until(time * 2, |sim| sim.world.now >= until);
    }

    /// Returns the leader's host and term.
    fn leader(&self) -> (HostId, u64) {
        let leading =
            self.managers.values().find_map(|manager| match manager.published()?.leadership() {
                Leadership::Leader { term } => Some((manager.host, term)),
                Leadership::Follower { .. } => None,
            });
        leading.expect("cluster should have a leader")
    }

    fn version_on(&self, host: HostId) -> u64 {
        self.managers[&host].published().unwrap().store().version()
    }

    /// Proposes a log entry and allows time for it to replicate.
    fn write(&mut self, number: u64) {
        let stack = Stack {
            id: StackId::from_bits(number.into()),
            meta: Meta::default(),
            spec: Arc::new(StackSpec { name: format!("s{number}"), ..StackSpec::default() }),
            revision: 1,
            removing: false,
            reserved: Default::default(),
            rollout: None,
            cutover: None,
            maintenance: Vec::new(),
            markers: Vec::new(),
        };
        let (leader, _) = self.leader();
        let change = Change::Put { expected: 0, object: stack.into() };
        self.managers.get_mut(&leader).unwrap().propose(0, vec![change]);
        self.run_for(Duration::from_secs(1));
    }
}
