//! A manager comes back with an older copy of its disk, while another one does not hear the leader. That one asks it for
//! its vote, and it knows of nothing that stands against that. The leader goes on all the same.

use std::sync::Arc;
use std::time::Duration;

use shoal_core::store::{Change, Meta, Stack};
use shoal_manager::raft::{Leadership, Published};
use shoal_proto::StackId;
use shoal_proto::v1::StackSpec;

use super::{HostId, Sim, Time};

/// It comes back so often, at other moments between two questions for votes each time: few meet one before the leader's
/// next word.
const TIMES: u64 = 100;

/// Runs it.
///
/// # Panics
/// Another one leads afterwards, or something is lost.
pub fn run() {
    let mut sim = Sim::large(3, 3);
    sim.run_until(Duration::from_secs(60), |sim| {
        let knows_all = |one: &Published| one.members().voters.len() == 3;
        sim.managers.values().all(|manager| manager.published().is_some_and(knows_all))
    });
    sim.write(1);
    let (leader, term) = sim.leader();
    let others: Vec<HostId> = sim.managers.keys().copied().filter(|host| *host != leader).collect();
    let [deaf, older] = others[..] else { unreachable!("there are three managers") };
    let disk = sim.managers[&older].copy_disk();
    sim.write(2);
    let written = sim.version_on(leader);
    sim.world.network.sever(leader, deaf);
    for time in 0..TIMES {
        sim.managers.get_mut(&older).unwrap().crash(&mut sim.world);
        sim.settle(older);
        let manager = sim.managers.get_mut(&older).unwrap();
        manager.put_back(&disk);
        manager.start(&mut sim.world);
        sim.pass(Duration::from_millis(1200 + 43 * (time % 30)));
        assert_eq!(sim.leader(), (leader, term), "{}", sim.describe());
    }
    assert!(sim.version_on(older) >= written, "it is not told what it lacks");
}

impl Sim {
    fn pass(&mut self, time: Time) {
        let until = self.world.now + time;
        self.run_until(time * 2, |sim| sim.world.now >= until);
    }

    /// Who leads, in which term.
    fn leader(&self) -> (HostId, u64) {
        let leading =
            self.managers.values().find_map(|manager| match manager.published()?.leadership() {
                Leadership::Leader { term } => Some((manager.host, term)),
                Leadership::Follower { .. } => None,
            });
        leading.expect("somebody leads")
    }

    fn version_on(&self, host: HostId) -> u64 {
        self.managers[&host].published().unwrap().store().version()
    }

    /// Something for the log, which all managers get.
    fn write(&mut self, number: u64) {
        let stack = Stack {
            id: StackId::from_bits(number.into()),
            meta: Meta::default(),
            spec: Arc::new(StackSpec { name: format!("s{number}"), ..StackSpec::default() }),
            revision: 1,
            removing: false,
        };
        let (leader, _) = self.leader();
        let change = Change::Put { expected: 0, object: stack.into() };
        self.managers.get_mut(&leader).unwrap().propose(0, vec![change]);
        self.pass(Duration::from_secs(1));
    }
}
